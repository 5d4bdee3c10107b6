//! Moves the task that drives an accepted connection to another runtime. The peer's role decides where it belongs, but
//! QUIC starts the task before the handshake has shown the role.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use tokio::runtime::Handle;

tokio::task_local! {
    static DESTINATION: Destination;
}

/// Where the tasks of one connection are to run.
#[derive(Clone, Default)]
pub(crate) struct Destination(Arc<OnceLock<Handle>>);

impl Destination {
    /// Runs `establish`. The tasks that it starts with [`spawn`] follow this destination.
    pub async fn govern<T>(&self, establish: impl Future<Output = T>) -> T {
        DESTINATION.scope(self.clone(), establish).await
    }

    /// Each task moves when it is woken next. Only the first call has an effect.
    pub fn set(&self, runtime: Handle) {
        let _ = self.0.set(runtime);
    }
}

/// Starts a task on the current runtime.
pub(crate) fn spawn(mut task: Pin<Box<dyn Future<Output = ()> + Send>>) {
    let Ok(Destination(destination)) = DESTINATION.try_with(Destination::clone) else {
        tokio::spawn(task);
        return;
    };
    tokio::spawn(async move {
        let moves_to = poll_fn(|context| match destination.get() {
            Some(runtime) => Poll::Ready(Some(runtime.clone())),
            None => task.as_mut().poll(context).map(|()| None),
        });
        if let Some(runtime) = moves_to.await {
            runtime.spawn(task);
        }
    });
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn a_task_continues_on_its_destination() {
        let other = tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("other").build().unwrap();
        let ((wake, mut woken), (tell, mut told)) = (mpsc::channel::<()>(1), mpsc::channel(1));
        let task = async move {
            while woken.recv().await.is_some() {
                tell.send(std::thread::current().name() == Some("other")).await.unwrap();
            }
        };
        let destination = Destination::default();
        destination.govern(async { spawn(Box::pin(task)) }).await;
        for has_moved in [false, true, true] {
            wake.send(()).await.unwrap();
            assert_eq!(told.recv().await, Some(has_moved));
            destination.set(other.handle().clone());
        }
        other.shutdown_background();
    }
}
