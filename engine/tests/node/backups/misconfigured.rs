//! The next step that the node names when a backup store is misconfigured.

use super::Backed;
use super::site::DISK;

#[test]
fn node_that_waits_for_its_store_says_that_a_new_configuration_needs_a_restart() {
    // The root is a file, so the store cannot be read.
    let site = Backed::launch(DISK, "store: { type: local, root: ./ankusa.yml }");
    site.until_logged("Restart it if you change the configuration");
    site.node.signal("-HUP");
    site.until_logged("restart it to apply a changed configuration");
}

mod with_minio {
    use super::super::minio::{Minio, s3};
    use super::{Backed, DISK};

    #[test]
    #[ignore = "needs minio"]
    fn endpoint_that_includes_the_bucket_is_named() {
        let minio = Minio::start();
        let endpoint = format!("http://{}", minio.address);
        let store = s3(minio.address, "one").replace(&endpoint, &format!("{endpoint}/one"));
        let site = Backed::launch(DISK, &format!("store: {store}"));
        site.until_logged("s3.endpoint does not include the bucket name");
    }
}
