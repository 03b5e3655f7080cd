//! The requests of one lookup in 30 days of archive on MinIO. The objects are written with past dates, and the
//! node builds their tables.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::SystemTime;

use ankusa_wal::HookId;
use anyhow::Result;
use serde_json::json;

use super::{find, search, wait_for_index};
use crate::peers::minio::{self, LOGIN};
use crate::peers::server::{free_address, make};
use crate::pipeline::PipelineArgs;
use crate::pipeline::history::fill::{HOUR_MS, hour_dir, key, mix, object, sha256};
use crate::pipeline::rig::Rig;
use crate::report::Report;

const HOURS: u64 = 30 * 24;

/// Forwards connections to `server`, and counts their requests.
fn relay(server: SocketAddr, count: Arc<AtomicUsize>) -> Result<SocketAddr> {
    const LINE_END: &[u8] = b" HTTP/1.1\r\n";
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let copy = |mut from: TcpStream, mut to: TcpStream, count: Arc<AtomicUsize>| {
        std::thread::spawn(move || -> io::Result<()> {
            let (mut buffer, mut matched) = (vec![0; 64 << 10], 0);
            to.set_nodelay(true)?;
            while let Ok(size @ 1..) = from.read(&mut buffer) {
                for byte in &buffer[..size] {
                    matched = if *byte == LINE_END[matched] {
                        matched + 1
                    } else {
                        0
                    };
                    if matched == LINE_END.len() {
                        count.fetch_add(1, SeqCst);
                        matched = 0;
                    }
                }
                to.write_all(&buffer[..size])?;
            }
            to.shutdown(Shutdown::Both)
        });
    };
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (client, upstream) = (listener.accept()?.0, TcpStream::connect(server)?);
            copy(
                client.try_clone()?,
                upstream.try_clone()?,
                Arc::clone(&count),
            );
            copy(upstream, client, Arc::default());
        }
    });
    Ok(address)
}

/// Stores about `hooks` hooks, in one object for each hour.
fn fill(bucket: &str, dir: &Path, hooks: u64) -> Result<()> {
    let first_hour = SystemTime::UNIX_EPOCH.elapsed()?.as_secs() / 3600 - HOURS;
    let (per_hour, mut uploads) = (hooks.div_ceil(HOURS), Vec::new());
    let time_ms = |n: u64| first_hour * HOUR_MS + n * HOUR_MS / per_hour;
    for hour in 0..HOURS {
        let numbers = hour * per_hour..(hour + 1) * per_hour;
        let (first_ms, last_ms) = (time_ms(numbers.start), time_ms(numbers.end - 1));
        let bytes = object(numbers, *b"ANK1", |n, text| {
            let id = HookId(
                (u128::from(time_ms(n)) << 80 | 0x7800 << 64 | u128::from(mix(n))).to_be_bytes(),
            );
            let (ms, key) = (
                time_ms(n),
                format!("{}:{}", key(n), sha256(n.to_string().as_bytes())),
            );
            writeln!(
                text,
                r#"{{"id":"{id}","received_at":{ms},"tenant":"default","source":"demo","method":"POST","target":"/webhooks/demo","content_type":"application/json","dedupe_key":"{key}","verification":"verified","client":"127.0.0.1:1","headers":[],"body":"{n}"}}"#
            )?;
            Ok([
                crc32fast::hash(&id.0),
                crc32fast::hash(format!("demo\0{key}").as_bytes()),
            ])
        })?;
        let (file, prefix) = (
            dir.join(hour.to_string()),
            hour_dir(first_ms)?.replace('=', "%3D"),
        );
        std::fs::write(&file, &bytes)?;
        let url = format!(
            "{bucket}/{prefix}/{first_ms}-{last_ms}-bench-{}.ndjson.zst",
            sha256(&bytes)
        );
        uploads.extend(["-T".to_owned(), file.display().to_string(), url]);
    }
    minio::put(&[bucket])?;
    minio::put(&uploads).map(drop)
}

pub(super) fn run(rig: &Rig<'_>, report: &mut Report, args: &PipelineArgs) -> Result<()> {
    let (dir, address, count) = (
        rig.directory(),
        free_address()?,
        Arc::<AtomicUsize>::default(),
    );
    make(&dir)?;
    let _minio = minio::start(&args.minio, &dir, address, rig.args.bench.load_core)?;
    fill(&format!("http://{address}/archive"), &dir, args.hooks)?;

    let (mut setup, endpoint) = (rig.setup("ankusa"), relay(address, Arc::clone(&count))?);
    let s3 = json!({
        "bucket": "archive", "region": "us-east-1", "endpoint": format!("http://{endpoint}"),
        "access_key_id": LOGIN, "secret_access_key": LOGIN,
    });
    setup.config["archive"] = json!({ "store": { "type": "s3", "s3": s3 } });
    let running = rig.node(setup)?;
    wait_for_index(|| count.load(SeqCst))?;
    for (name, first, hooks) in [("old", 0, 1), ("missing", u64::MAX / 2, 0)] {
        let mut requests = Vec::new();
        for round in 0..u64::from(rig.args.bench.rounds) {
            count.store(0, SeqCst);
            search(running.node()?, &find(first + round), hooks)?;
            requests.push(count.load(SeqCst) as f64);
        }
        report.add(
            format!("search, requests to MinIO over 30 days: {name} event ID"),
            "",
            &requests,
        );
    }
    Ok(())
}
