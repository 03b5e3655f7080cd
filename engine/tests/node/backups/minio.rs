//! A MinIO server on loopback, and a proxy in front of it for the faults that MinIO cannot show.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use ankusa_bucket::{S3Settings, S3Store};
use ankusa_recovery::backup::Folder;
use ankusa_recovery::objects::BackupStore;

use super::free_port;

pub(crate) const USER: &str = "tester";
pub(crate) const SECRET: &str = "a-secret-for-the-tests";
pub(crate) const KMS_KEY: &str = "test-key";

pub(crate) struct Minio {
    child: Child,
    pub(crate) address: SocketAddr,
    _dir: tempfile::TempDir,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// Requests wait until the fault is changed.
    Stall,
    /// The connection is closed in the middle of the second part of an upload.
    CutUpload,
    /// A request with this header is answered 200 although its condition fails.
    Ignore(&'static str),
    /// A conditional write that succeeds is answered 500.
    LoseResponse,
    /// The connection is reset after a conditional write that succeeds.
    Reset,
    /// An upload without a checksum is rejected, as Amazon S3 does under Object Lock. MinIO accepts it.
    RequireChecksum,
    /// An `If-Match` in quotes never holds, as on some versions of Ceph.
    UnquotedEtag,
    /// Every upload gets the 503 with which Amazon S3 throttles.
    Throttle,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    fault: Arc<(Mutex<Fault>, Condvar)>,
}

/// The configuration of a store in `bucket`.
pub(crate) fn s3(address: SocketAddr, bucket: &str) -> String {
    format!(
        "{{ type: s3, s3: {{ bucket: {bucket}, prefix: fleet/a, region: us-east-1, \
         endpoint: 'http://{address}', access_key_id: {USER}, secret_access_key: {SECRET} }} }}"
    )
}

impl Minio {
    /// Starts a server with the buckets `one` and `two`.
    pub(crate) fn start() -> Minio {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let address = free_port();
        let mut command =
            ankusa_harness::programs::minio("minio".as_ref(), dir.path(), address, USER, SECRET);
        // A built-in key management service with one key: 32 bytes in Base64.
        let key = format!("{KMS_KEY}:{}=", "A".repeat(43));
        command.env("MINIO_KMS_SECRET_KEY", key);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("minio must be on PATH");
        let minio = Minio {
            child,
            address,
            _dir: dir,
        };
        let deadline = Instant::now() + Duration::from_secs(120);
        while minio.request("PUT", "one").is_none() {
            assert!(Instant::now() < deadline, "minio did not start");
            std::thread::sleep(Duration::from_millis(100));
        }
        minio.request("PUT", "two").unwrap();
        minio
    }

    /// Sends a signed request and returns the body on success. DELETE removes a bucket with its content.
    pub(crate) fn request(&self, method: &str, path: &str) -> Option<String> {
        self.request_with(method, path, &[])
    }

    /// The same, with more arguments for `curl`.
    pub(crate) fn request_with(&self, method: &str, path: &str, args: &[&str]) -> Option<String> {
        let done = Command::new("curl")
            .args(args)
            .args(["-sf", "--noproxy", "*", "--max-time", "60", "-X", method])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-H",
                "x-minio-force-delete: true",
            ])
            .args(["--user", &format!("{USER}:{SECRET}")])
            .arg(format!("http://{}/{path}", self.address))
            .output()
            .expect("curl must be on PATH");
        done.status
            .success()
            .then(|| String::from_utf8(done.stdout).unwrap())
    }

    /// Direct access to a prefix of the store in `bucket`.
    pub(crate) fn folder(&self, bucket: &str, prefix: &str) -> Box<dyn Folder> {
        self.store(bucket).folder(prefix)
    }

    pub(crate) fn store(&self, bucket: &str) -> S3Store {
        let store = S3Store::open(
            &S3Settings {
                bucket,
                prefix: "fleet/a",
                region: "us-east-1",
                endpoint: Some(&format!("http://{}", self.address)),
                keys: Some((USER, SECRET)),
            },
            &Default::default(),
            &|_| None,
            ankusa_bucket::Traffic::Background,
        );
        store.unwrap()
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Proxy {
    pub(crate) fn start(upstream: SocketAddr, fault: Fault) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy {
            address: listener.local_addr().unwrap(),
            fault: Arc::new((Mutex::new(fault), Condvar::new())),
        };
        let handle = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = proxy.clone();
                std::thread::spawn(move || proxy.forward(&client, upstream));
            }
        });
        handle
    }

    pub(crate) fn set(&self, fault: Fault) {
        *self.fault.0.lock().unwrap() = fault;
        self.fault.1.notify_all();
    }

    /// Forwards one request and closes the connection.
    fn forward(&self, mut client: &TcpStream, upstream: SocketAddr) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(client), String::new());
        while reader.read_line(&mut head)? > 2 {}
        let (fault, changed) = &*self.fault;
        let fault = *changed
            .wait_while(fault.lock().unwrap(), |f| *f == Fault::Stall)
            .unwrap();
        let header = |name: &str| {
            let mut fields = head.lines().filter_map(|line| line.split_once(": "));
            fields.find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value))
        };
        let length: u64 = header("content-length").map_or(0, |n| n.parse().unwrap());
        if fault == Fault::RequireChecksum
            && head.starts_with("PUT")
            && header("x-amz-checksum-sha256").is_none()
        {
            io::copy(&mut reader.take(length), &mut io::sink())?;
            let body = "<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP \
                        header is required</Message></Error>";
            let length = body.len();
            return write!(
                client,
                "HTTP/1.1 400 X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
        }
        if fault == Fault::Throttle && head.starts_with("PUT") {
            io::copy(&mut reader.take(length), &mut io::sink())?;
            return write!(
                client,
                "HTTP/1.1 503 X\r\nconnection: close\r\n\r\n<Error><Code>SlowDown</Code></Error>"
            );
        }
        if fault == Fault::UnquotedEtag
            && head.starts_with("PUT")
            && header("if-match").is_some_and(|tag| tag.starts_with('"'))
        {
            io::copy(&mut reader.take(length), &mut io::sink())?;
            return write!(
                client,
                "HTTP/1.1 412 X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
            );
        }
        let mut server = TcpStream::connect(upstream)?;
        write!(server, "{}\r\nconnection: close\r\n\r\n", head.trim_end())?;
        if fault == Fault::CutUpload && head.contains("partNumber=2") {
            return io::copy(&mut reader.take(length / 2), &mut server).map(drop);
        }
        let (mut body, mut response) = (Vec::new(), Vec::new());
        reader.take(length).read_to_end(&mut body)?;
        // MinIO rejects a write without reading its body, and then resets the connection.
        let _ = server.write_all(&body);
        let _ = server.read_to_end(&mut response);
        let is_conditional = header("if-match").or(header("if-none-match")).is_some();
        let status = match fault {
            Fault::Ignore(name) if header(name).is_some() => 200,
            Fault::LoseResponse if is_conditional && response.starts_with(b"HTTP/1.1 200") => 500,
            Fault::Reset if is_conditional && response.starts_with(b"HTTP/1.1 200") => {
                return socket2::SockRef::from(client).set_linger(Some(Duration::ZERO));
            }
            _ => return client.write_all(&response),
        };
        write!(
            client,
            "HTTP/1.1 {status} X\r\netag: \"1\"\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        )
    }
}
