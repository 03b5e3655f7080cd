//! The background task of a client library's connection.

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
