//! Two nodes erase different hooks from one object.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use super::*;

const REMOVED: &str = "erased hooks are removed from the archive";

/// Starts two nodes on one archive, in which the first has stored one object. Returns the IDs of its three hooks too.
fn pair(stores: [&str; 2]) -> ([Node; 2], Vec<String>) {
    let sink = Sink::start(200);
    let [mut a, b] = [("a", stores[0]), ("b", stores[1])].map(|(name, store)| {
        let node = format!("node: {{ name: {name}, data_dir: ./data, cores: 1 }}\n{DISK}");
        start(&sink, &node, &format!("roll_ms: 5m, store: {store}"), "")
    });
    // A long body leaves room for the blank line, so that the object keeps its name.
    let post = |n: u8| {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA512, &[n]);
        a.post(
            "app",
            &json!([format!("customer-{n}"), hex::encode(digest)]),
        )
    };
    let ids = Vec::from_iter((0..3).map(post));
    a.stop();
    a.start_again(&[SMALL_BODIES]);
    ([a, b], ids)
}

fn erase(node: &Node, id: &str) {
    node.ask(&["hook", "erase", id, "--yes"]);
}

/// Whether the object has the body of each of the three hooks.
fn has_bodies(object: &[u8]) -> [bool; 3] {
    let text = String::from_utf8(zstd::decode_all(object).unwrap()).unwrap();
    [0, 1, 2].map(|n| text.contains(&format!("customer-{n}")))
}

#[test]
fn a_rewrite_in_a_directory_waits_for_that_of_another_node_and_keeps_it() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let store = format!("{{ type: local, root: {:?} }}", root.path());
    let ([a, mut b], ids) = pair([&store, &store]);
    let find = |name: &str| shell(&a, &format!("ls {}/*/*/{name}", root.path().display()));
    let object = find("*.zst");
    let read = || fs::read(object.trim()).unwrap();

    // Takes back the rewrite of `b`, to repeat it under the lock. Without its marker, `a` cannot repair its loss.
    let original = read();
    erase(&b, &ids[1]);
    b.until_logged(REMOVED);
    b.kill();
    let of_b = read();
    fs::remove_file(find(".erased-*").trim()).unwrap();
    fs::write(object.trim(), original).unwrap();

    let lock = File::create(root.path().join(".rewrite-lock")).unwrap();
    lock.lock().unwrap();
    erase(&a, &ids[0]);
    let inode = format!(":{} ", lock.metadata().unwrap().ino());
    a.until("the wait for the lock", || {
        assert!(!a.log().contains(REMOVED));
        let locks = fs::read_to_string("/proc/locks").unwrap();
        locks
            .lines()
            .any(|line| line.contains("->") && line.contains(&inode))
    });
    fs::write(object.trim(), of_b).unwrap();
    drop(lock);
    a.until_logged(REMOVED);
    assert_eq!(has_bodies(&read()), [false, false, true]);
}

mod with_faketime {
    use super::*;

    #[test]
    #[ignore = "needs faketime"]
    fn a_write_that_lands_after_an_erasure_is_found_later() {
        let store = "{ type: local, root: archive }";
        let ([mut a, _], ids) = pair([store, store]);
        let object = a.dir.path().join(shell(&a, "ls archive/*/*/*.zst").trim());
        let read = || fs::read(&object).unwrap();
        let original = read();
        erase(&a, &ids[0]);
        a.until_logged(REMOVED);
        fs::write(&object, original).unwrap();
        crate::with_faketime::restart_at(&mut a, "+6m");
        a.until("the recheck", || has_bodies(&read()) == [false, true, true]);
    }
}

mod with_minio {
    use std::sync::mpsc;

    use ankusa_harness::http::Message;
    use ankusa_harness::store_proxy::{Action, StoreProxy};
    use ankusa_recovery::backup::folder::read_small;
    use ankusa_recovery::objects::BackupStore;

    use super::*;
    use crate::backups::minio::{Minio, s3};

    /// The first node reaches the store through the proxy.
    fn start_pair(minio: &Minio) -> (StoreProxy, [Node; 2], Vec<String>) {
        let proxy = StoreProxy::start(minio.address).unwrap();
        let (nodes, ids) = pair([&s3(proxy.address, "one"), &s3(minio.address, "one")]);
        (proxy, nodes, ids)
    }

    fn is_rewrite(request: &Message) -> bool {
        let line = request.head.lines().next().unwrap();
        line.starts_with("PUT") && line.contains(".ndjson.zst") && !line.contains("/.")
    }

    fn read_object(minio: &Minio) -> Vec<u8> {
        let store = minio.store("one");
        let days = store.directories().unwrap();
        let days = days.iter().filter(|day| day.starts_with("date="));
        let hours = days.flat_map(|day| (0..24).map(move |hour| format!("{day}/hour={hour:02}")));
        let mut bytes = Vec::new();
        for folder in hours.map(|hour| store.folder(&hour)) {
            for (name, _) in folder.list("").unwrap() {
                if !name.starts_with('.') {
                    bytes.extend(read_small(&*folder, &name, 1 << 20).unwrap());
                }
            }
        }
        bytes
    }

    #[test]
    #[ignore = "needs minio"]
    fn the_late_write_of_a_lost_host_brings_no_body_back() {
        let minio = Minio::start();
        let (proxy, [mut a, b], ids) = start_pair(&minio);
        let (arrived, arrival) = mpsc::channel();
        proxy.set_rule(move |request, _| match is_rewrite(request) {
            true => {
                let _ = arrived.send([request.head.as_bytes(), &request.body].concat());
                Action::Lose
            }
            false => Action::Forward,
        });
        erase(&a, &ids[0]);
        let late_write = arrival.recv_timeout(WAIT_TIMEOUT).unwrap();
        a.kill();
        erase(&b, &ids[1]);
        b.until_logged(REMOVED);

        let mut stream = connect(minio.address);
        stream.write_all(&late_write).unwrap();
        let status = read_answer(&mut stream).unwrap().0;
        assert_eq!(has_bodies(&read_object(&minio)), [false, false, true]);
        assert_eq!(status, 412);
    }

    #[test]
    #[ignore = "needs minio"]
    fn a_store_that_refuses_conditional_writes_is_rewritten_too() {
        let minio = Minio::start();
        let (proxy, [a, _], ids) = start_pair(&minio);
        for (at, status, code) in [(0, 412, "PreconditionFailed"), (1, 501, "NotImplemented")] {
            proxy.set_rule(move |request, _| {
                match is_rewrite(request) && request.head.to_lowercase().contains("if-match:") {
                    true => Action::Refuse(status, code),
                    false => Action::Forward,
                }
            });
            erase(&a, &ids[at]);
            a.until(code, || a.log().matches(REMOVED).count() > at);
            assert_eq!(has_bodies(&read_object(&minio)), [false, at == 0, true]);
        }
    }
}
