//! Limits how many tests run servers at once. Servers that wait for a core miss their heartbeats, which is a
//! fault that no test asked for.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Weak};

use tokio::sync::{Semaphore, SemaphorePermit};

const SLOTS_PER_CORE: u32 = 3;

static CORES: LazyLock<u32> = LazyLock::new(|| {
    std::thread::available_parallelism().ok().and_then(|cores| cores.get().try_into().ok()).unwrap_or(1)
});
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new((*CORES * SLOTS_PER_CORE) as usize));

thread_local! {
    /// The slot of the test on this thread. Tests that each waited for a second one could wait for ever.
    static HELD: RefCell<Weak<SemaphorePermit<'static>>> = const { RefCell::new(Weak::new()) };
}

/// The right of a test to run servers. All clusters of one test share it.
pub struct Slot {
    _permit: Arc<SemaphorePermit<'static>>,
}

impl Slot {
    /// Waits for a free slot, unless this test has one.
    pub async fn acquire() -> Self {
        Self::acquire_many(1).await
    }

    /// Waits for all slots of a core. A test that keeps a core busy calls this before it starts a cluster.
    pub async fn whole_core() -> Self {
        // With one slot more, two such tests never fill a machine of two cores.
        Self::acquire_many((SLOTS_PER_CORE + 1).min(*CORES * SLOTS_PER_CORE)).await
    }

    async fn acquire_many(count: u32) -> Self {
        if let Some(permit) = HELD.with_borrow(Weak::upgrade) {
            return Self { _permit: permit };
        }
        let permit = Arc::new(FREE.acquire_many(count).await.expect("the semaphore is never closed"));
        HELD.set(Arc::downgrade(&permit));
        Self { _permit: permit }
    }
}
