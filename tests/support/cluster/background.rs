//! A runtime on a thread of its own.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// Runs tasks on a separate thread, so that they and the test cannot block each other. The tasks are
/// cancelled on drop.
#[derive(Debug)]
pub struct Background {
    runtime: Handle,
    _alive: oneshot::Sender<()>,
}

impl Background {
    pub fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (alive, dropped) = oneshot::channel::<()>();
        let background = Self { runtime: runtime.handle().clone(), _alive: alive };
        std::thread::Builder::new().spawn(move || runtime.block_on(dropped).ok())?;
        Ok(background)
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.runtime.spawn(task)
    }
}
