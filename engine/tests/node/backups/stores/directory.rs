//! A directory that is not mounted, or lacks hard links.

use super::*;
use crate::reload::edit;

impl Site {
    /// Leaves an empty mount point.
    fn unmount(&self) {
        fs::rename(self.path("share"), self.path("volume")).unwrap();
        fs::create_dir(self.path("share")).unwrap();
    }

    /// Fails if anything was written to the mount point.
    fn mount(&self) {
        fs::rename(self.path("volume"), self.path("share")).unwrap();
    }
}

#[test]
fn a_replacement_waits_for_the_mount() {
    let mut site = Site::init("share", vec![("ANKUSA_FLEET_SHARED", "true".into())]);
    site.serve();
    let ids = [site.post()];
    site.assert_has(&ids);
    site.lose_host();
    site.unmount();
    site.assert_refuses(binary, "is not mounted, or is another store");
    site.mount();
    site.until_ready();
    site.assert_has(&ids);
    site.node.until("the mount point", || {
        site.status()["at_risk"]
            .to_string()
            .contains("backup.store is on the mount /")
    });

    // Another node shares the identity.
    site.run(binary(), "init --dual share --node-id n-2 -c other.yml", 0);
    assert_eq!(fs::read_dir(site.path("share")).unwrap().count(), 3);
}

#[test]
fn without_an_id_a_root_is_created_only_once() {
    let mut site = Site::init("share", vec![("ANKUSA_WAL_TYPE", "disk".into())]);
    edit(&site.node, "\", id: ", "\" } # ");
    fs::remove_dir_all(site.path("share")).unwrap();
    site.serve();
    site.post();
    site.until_archived();
    site.node.stop();
    site.unmount();
    site.serve();
    site.post();
    site.node.until("the problem", || {
        site.status()["archive_error"]
            .to_string()
            .contains("is mounted")
    });
    // A first start in dual mode creates the log.
    site.set("ANKUSA_WAL_TYPE", "dual");
    site.launch(binary());
    site.node
        .until_logged("backups is missing, although this node has used it");
    site.mount();
    site.until_ready();
    site.until_archived();
}

#[test]
#[ignore = "needs strace"]
fn with_strace_a_file_system_without_hard_links_is_named() {
    let without_links = || {
        let mut command = Command::new(process::find("strace").unwrap());
        command.args([
            "-Df",
            "--seccomp-bpf",
            "-o",
            "/dev/null",
            "-e",
            "trace=linkat",
            "-e",
            "inject=linkat:error=EPERM",
        ]);
        command.arg(binary().get_program());
        command
    };
    Site::init("share", Vec::new()).assert_refuses(without_links, "does not support hard links");
}

/// The binary in a mount namespace whose `/etc/fstab` declares `share`. `source` is bound there.
fn with_declared_share(source: &str) -> Command {
    let script = format!(
        "echo \"nas:/a $PWD/share nfs nofail\" > fstab; mount --bind fstab /etc/fstab; \
         mount --bind {source} share; exec \"$0\" \"$@\""
    );
    let mut command = Command::new(process::find("unshare").unwrap());
    command.args(["--mount", "sh", "-ec", &script]);
    command.arg(binary().get_program());
    command
}

#[test]
#[ignore = "needs root"]
fn with_mounts_a_store_without_an_id_waits_for_its_declared_mount() {
    // systemd binds each of `ReadWritePaths=` onto itself.
    let unmounted = || with_declared_share("share");
    let mut site = Site::init("share", Vec::new());
    edit(&site.node, "\", id: ", "\" } # ");
    site.serve();
    let ids = [site.post()];
    site.run(binary(), "backup now", 0);

    // An obsolete declaration does not stop a node whose store is in the directory.
    site.launch(unmounted());
    site.until_ready();
    site.assert_has(&ids);

    site.lose_host();
    site.unmount();
    site.assert_refuses(unmounted, "declares as a mount point");
    assert_eq!(fs::read_dir(site.path("share")).unwrap().count(), 0);
    site.launch(with_declared_share("volume"));
    site.until_ready();
    site.assert_has(&ids);
}
