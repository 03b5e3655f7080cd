//! The simulated Redis server: the commands that fleet dedupe sends, and its two scripts in Rust.

use std::collections::HashMap;

use redis::{Arg, Cmd, RedisResult, Value};

use super::world;

/// The keys, each with its value and the time of its expiry.
#[derive(Default)]
pub(super) struct Redis {
    keys: HashMap<String, (String, u64)>,
    now_ms: u64,
}

impl Redis {
    fn get(&self, key: &str) -> Option<String> {
        let (value, expiry_ms) = self.keys.get(key)?;
        (self.now_ms < *expiry_ms).then(|| value.clone())
    }

    /// Whether `command` reads a lease that its node has failed to renew.
    fn reads_lapsed_lease(&self, command: &Cmd) -> bool {
        let Some(Arg::Simple(key)) = command.args_iter().nth(1) else {
            return false;
        };
        let key = String::from_utf8_lossy(key);
        key.contains(":lease:") && self.keys.contains_key(&*key) && self.get(&key).is_none()
    }

    fn set(&mut self, key: &str, value: &str, ttl_ms: Option<&str>) -> Value {
        let expiry_ms = ttl_ms.map_or(u64::MAX, |ms| self.now_ms + ms.parse::<u64>().unwrap());
        self.keys.insert(key.into(), (value.into(), expiry_ms));
        Value::Okay
    }

    fn execute(&mut self, command: &Cmd, now_ms: u64) -> Value {
        self.now_ms = now_ms;
        let words = Vec::from_iter(command.args_iter().map(|word| match word {
            Arg::Simple(bytes) => str::from_utf8(bytes).unwrap(),
            _ => unreachable!("fleet dedupe does not scan"),
        }));
        let text = |text: String| Value::BulkString(text.into());
        match words[..] {
            ["INFO"] => text("maxmemory_policy:noeviction".into()),
            ["GET", key] => self.get(key).map_or(Value::Nil, text),
            ["SET", key, value] => self.set(key, value, None),
            ["SET", key, _, "NX", ..] if self.get(key).is_some() => Value::Nil,
            ["SET", key, value, .., "PX", ttl_ms] => self.set(key, value, Some(ttl_ms)),
            ["EVAL", _, "1", key, old, _] if self.get(key).unwrap_or_default() != old => {
                Value::Int(0)
            }
            ["EVAL", _, "1", key, _, new] => {
                self.set(key, new, None);
                Value::Int(1)
            }
            ["EVALSHA", _, count, ref rest @ ..] => {
                let (keys, rest) = rest.split_at(count.parse().unwrap());
                let operations = keys.iter().zip(rest[1..].as_chunks::<3>().0);
                let replies =
                    operations.map(|(key, operation)| self.apply(key, rest[0], *operation));
                Value::Array(replies.map(text).collect())
            }
            _ => unreachable!("the simulated Redis lacks {words:?}"),
        }
    }

    /// One operation of `claims.lua`.
    fn apply(&mut self, key: &str, prefix: &str, [mut action, id, ttl_ms]: [&str; 3]) -> String {
        let (pending, mut held) = ([prefix, id].concat(), self.get(key));
        if let Some(lost) = action.strip_prefix("replace:") {
            (action, held) = ("claim", held.filter(|held| held != lost));
        }
        let is_own = |held: &str| {
            held == pending
                || (action == "claim" && (held.starts_with(prefix) || held.ends_with(id)))
        };
        match (action, held) {
            ("count", held) => {
                self.set(key, id, Some(ttl_ms));
                return held.unwrap_or_default();
            }
            (_, Some(held)) if !is_own(&held) => return held,
            ("claim" | "renew", _) => self.set(key, &pending, Some(ttl_ms)),
            ("promote", _) => self.set(key, id, Some(ttl_ms)),
            ("release", _) => self.set(key, "", Some("0")),
            ("mark", _) => self.set(key, id, None),
            _ => unreachable!("the simulated Redis lacks the action {action}"),
        };
        String::new()
    }
}

/// Sends a command from a host. As on one connection, commands run in the order in which they are sent.
pub(super) async fn query(host: usize, command: Cmd) -> RedisResult<Value> {
    let world = world();
    let link = &world.hosts[host].redis;
    let reply =
        (!link.is_cut()).then(|| world.redis.borrow_mut().execute(&command, world.now_ms()));
    if reply.is_some() && world.redis.borrow().reads_lapsed_lease(&command) {
        world.count("lapsed lease");
    }
    let stall_us = world.hosts[host].redis_stall.left_us();
    world
        .sim
        .sleep_us(100 + world.below(2_000) + stall_us)
        .await;
    match reply.filter(|_| !link.is_cut()) {
        Some(reply) => Ok(reply),
        None => std::future::pending().await,
    }
}

#[test]
#[ignore = "needs valkey-server"]
fn the_simulated_script_agrees_with_valkey() {
    const SCRIPT: &str = include_str!("../../fleet-dedupe/src/claims.lua");
    let server = ankusa_harness::valkey::Valkey::start("").unwrap();
    let mut real = redis::Client::open(server.url())
        .unwrap()
        .get_connection()
        .unwrap();
    let hash: String = redis::cmd("SCRIPT")
        .arg("LOAD")
        .arg(SCRIPT)
        .query(&mut real)
        .unwrap();
    let (mut simulated, mut random) = (Redis::default(), ankusa_wal::sim::SimRng::new(1));
    for step in 0..2_000 {
        let mut command = redis::cmd("EVALSHA");
        command.arg(&hash).arg(1).arg(step / 10);
        for words in [
            "pending:a: pending:b:",
            "claim replace:one renew promote release mark count",
            "one two",
            "600000",
        ] {
            let words = Vec::from_iter(words.split(' '));
            command.arg(words[random.below(words.len() as u64) as usize]);
        }
        let expected: Value = command.query(&mut real).unwrap();
        assert_eq!(simulated.execute(&command, 0), expected, "step {step}");
    }
}
