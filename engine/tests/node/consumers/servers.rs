//! Third-party servers on loopback, stopped when dropped.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};

use tempfile::TempDir;

use crate::harness::{Node, free_port};

pub(crate) struct Server {
    child: Child,
    pub(super) dir: TempDir,
    pub(crate) address: SocketAddr,
}

impl Server {
    /// Tinyproxy, for the user `node` with the password `pass-word`.
    pub(super) fn proxy() -> Server {
        let address = free_port();
        let port = address.port();
        let config = format!("Listen 127.0.0.1\nPort {port}\nBasicAuth node pass-word\n");
        Server::start(
            &["tinyproxy", "-d", "-c"],
            &config,
            tempfile::tempdir().unwrap(),
            address,
        )
    }

    /// HAProxy under a private CA. Answers 200 to clients with a certificate of that CA.
    pub(super) fn mutual_tls() -> Server {
        let (dir, address) = (tempfile::tempdir().unwrap(), free_port());
        let leaf = "-CA ca.pem -CAkey ca.pem.key -addext basicConstraints=CA:FALSE \
                    -addext subjectAltName=DNS:localhost";
        for (name, more) in [
            ("ca", ""),
            ("stranger", ""),
            ("server", leaf),
            ("client", leaf),
        ] {
            let args = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
                 -keyout {name}.pem.key -out {name}.pem {more}"
            );
            let mut openssl = Command::new("openssl");
            openssl.args(args.split_whitespace()).current_dir(&dir);
            let output = openssl.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        let config = format!(
            "global\n maxconn 100\nfrontend app\n mode http\n timeout client 60s\n \
             bind {address} ssl crt server.pem ca-file ca.pem verify required\n \
             http-request return status 200\n"
        );
        Server::start(&["haproxy", "-db", "-f"], &config, dir, address)
    }

    /// `settings` go in the section `http`.
    pub(crate) fn nginx(settings: &str) -> Server {
        Server::with_config(
            &["nginx", "-e", "stderr", "-p", ".", "-c"],
            &format!(
                "daemon off; master_process off; user root; pid pid; events {{}} http {{ access_log off; \
                 client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; \
                 scgi_temp_path t; {settings} }}"
            ),
        )
    }

    /// Runs `command` with a file that holds `config`, in which `PORT` stands for a free port.
    pub(crate) fn with_config(command: &[&str], config: &str) -> Server {
        let address = free_port();
        let config = config.replace("PORT", &address.port().to_string());
        Server::start(command, &config, tempfile::tempdir().unwrap(), address)
    }

    pub(super) fn start(
        command: &[&str],
        config: &str,
        dir: TempDir,
        address: SocketAddr,
    ) -> Server {
        fs::write(dir.path().join("config"), config).unwrap();
        let child = Command::new(command[0])
            .args(&command[1..])
            .arg("config")
            .current_dir(&dir)
            .stdout(File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", command[0]));
        Server {
            child,
            dir,
            address,
        }
    }

    pub(crate) fn until_listening(&self, node: &Node) {
        node.until("the server", || TcpStream::connect(self.address).is_ok());
    }

    /// Stops the server together with its workers, and returns its log.
    pub(super) fn stop(mut self) -> String {
        assert!(
            Command::new("kill")
                .arg(self.child.id().to_string())
                .status()
                .unwrap()
                .success()
        );
        self.child.wait().unwrap();
        self.log()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    pub(super) fn url(&self) -> String {
        format!("https://localhost:{}/", self.address.port())
    }

    /// A sink's `tls` key that trusts this server, with the client certificate of that name.
    pub(super) fn tls(&self, client: Option<&str>) -> String {
        let dir = self.dir.path().display();
        let identity =
            client.map(|name| format!("cert: {dir}/{name}.pem, key: {dir}/{name}.pem.key"));
        format!(
            "tls: {{ ca: {dir}/ca.pem, {} }}",
            identity.unwrap_or_default()
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
