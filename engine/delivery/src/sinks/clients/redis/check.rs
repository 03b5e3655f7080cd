//! The `doctor` check of a stream. An ACL or a hosted service may forbid any command but `XADD`.

use ankusa_brokers::producer::{Destination, SendError};
use ankusa_config::sink_types::{Redis, found_with_risks};
use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, RedisResult};

use super::refused;

pub(super) async fn stream(
    sink: &Redis,
    server: &mut MultiplexedConnection,
    stream: &str,
) -> Result<Destination, SendError> {
    // The server checks that it may write before it finds that the ID is invalid.
    let is_full = match query::<()>(server, &["XADD", stream, "invalid", "field", "value"]).await {
        Err(error) if error.code() == Some("OOM") => true,
        Err(error) if error.code() != Some("ERR") => return Err(refused(error)),
        _ => false,
    };
    let length: Option<u64> = match query(server, &["XLEN", stream]).await {
        Err(error) if error.code() == Some("NOPERM") => None,
        length => length.map_err(refused)?,
    };
    let info: String = query(server, &["INFO"]).await.unwrap_or_default();
    let has = |start: &str| info.lines().any(|line| line.starts_with(start));
    if has("role:slave") {
        return Err(SendError::Broker(
            "the server is a replica, so it discards its own entries at a resynchronization".into(),
        ));
    }
    let setting: Vec<String> = query(server, &["CONFIG", "GET", "appendfsync"])
        .await
        .unwrap_or_default();
    let fsync = setting.get(1).map(String::as_str);
    let ttl_s: i64 = query(server, &["TTL", stream]).await.unwrap_or(-1);
    let risks = [
        (
            length.is_none(),
            "the login works, but the user may not look up the stream",
        ),
        (
            is_full,
            "the server has reached maxmemory and refuses entries",
        ),
        (
            has("aof_enabled:0"),
            "appendonly is off, so a crash of the server loses confirmed entries",
        ),
        (
            fsync == Some("no"),
            "appendfsync is no, so a power failure loses confirmed entries",
        ),
        (
            has("maxmemory_policy:allkeys"),
            "an allkeys maxmemory-policy can evict the whole stream",
        ),
        (
            ttl_s >= 0,
            "the stream has a TTL, and expires with all its entries",
        ),
        (
            has("slave0:") && sink.wait_replicas == 0,
            "a failover can lose confirmed entries, so set the sink's wait_replicas and the server's min-replicas-to-write",
        ),
    ];
    let risks = Vec::from_iter(
        risks
            .into_iter()
            .filter_map(|(holds, text)| holds.then_some(text)),
    );
    let note = match fsync {
        _ if info.is_empty() => "; its durability was not checked, because INFO is not allowed",
        None => "; appendfsync was not checked, because CONFIG GET is not allowed",
        Some("everysec") => "; with appendfsync everysec, a power failure loses the last second",
        Some(_) => "",
    };
    let found = format!("the stream has {} entries{note}", length.unwrap_or(0));
    Ok(found_with_risks(found, &risks))
}

async fn query<T: FromRedisValue>(
    server: &mut MultiplexedConnection,
    words: &[&str],
) -> RedisResult<T> {
    redis::Cmd::new().arg(words).query_async(server).await
}
