//! Limits how many tests run servers at once. Servers that are starved of CPU miss their heartbeats, which
//! would raise alerts that the test doesn't expect.
//!
//! A test must hold a slot, which is a semaphore permit, while its servers run.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock, Weak};

use tokio::sync::{Semaphore, SemaphorePermit};

const SLOTS_PER_CORE: u32 = 3;

static CORES: LazyLock<u32> = LazyLock::new(|| {
    std::thread::available_parallelism().ok().and_then(|cores| cores.get().try_into().ok()).unwrap_or(1)
});
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new((*CORES * SLOTS_PER_CORE) as usize));

thread_local! {
    /// The permit held by the test on this thread. The test's other clusters reuse it, because tests could
    /// deadlock if each held one permit while waiting for another.
    static HELD: RefCell<Weak<SemaphorePermit<'static>>> = const { RefCell::new(Weak::new()) };
}

/// A permit to run servers, shared by all clusters of one test.
pub struct Slot {
    _permit: Arc<SemaphorePermit<'static>>,
}

impl Slot {
    /// Waits for a permit to run servers, or reuses the one that this test already holds.
    pub async fn acquire() -> Self {
        Self::acquire_many(1).await
    }

    /// Reserves a whole CPU core's worth of slots. A CPU-heavy test calls this before it starts a cluster.
    pub async fn whole_core() -> Self {
        // Take one slot more than a core has, so that two CPU-heavy tests cannot run at once on a two-core
        // machine.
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
