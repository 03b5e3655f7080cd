//! What a client library needs from Tokio: a runtime, and the background task of a connection.

/// Runs the I/O of a client library. Dropping it closes the connection, even with requests open.
pub struct IoTask(tokio::task::JoinHandle<()>);

impl IoTask {
    pub fn spawn(io: impl Future<Output: Send> + Send + 'static) -> IoTask {
        IoTask(tokio::spawn(async { drop(io.await) }))
    }

    pub async fn finish(mut self) {
        drop((&mut self.0).await);
    }
}

impl Drop for IoTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A Tokio runtime for the calling thread, on which a client library runs.
pub fn tokio_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}
