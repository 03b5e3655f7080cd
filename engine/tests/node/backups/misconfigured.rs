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
