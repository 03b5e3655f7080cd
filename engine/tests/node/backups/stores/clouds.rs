//! A node on Google Cloud Storage and on Azure Blob Storage.

use super::*;
use crate::harness::respond_with;
use crate::reload::edit;

fn holds_backups_log_archive_and_fleet(mut site: Site) {
    assert_says(
        site.node.log(),
        "The ID of this node is n-1. A replacement must keep it",
    );
    site.set("ANKUSA_FLEET_SHARED", true);
    site.serve();
    let in_backup = site.post();
    site.until_archived();
    site.run(binary(), "backup now", 0);
    let in_log = site.post();
    assert_says(site.run(binary(), "doctor --json", 0), "a write takes");
    assert_says(site.run(binary(), "node list", 0), "n-1");
    site.lose_host();
    site.serve();
    site.assert_has(&[in_backup, in_log]);
}

#[test]
fn a_node_on_google_cloud_storage_survives_its_host() {
    let variables = gcs::variables(gcs::start(), gcs::ACCOUNT);
    holds_backups_log_archive_and_fleet(Site::init("gs://hooks/prod/", variables));
}

#[test]
#[ignore = "needs drills/servers/azurite/install"]
fn with_azurite_a_node_survives_its_host_and_names_wrong_settings() {
    let server = azurite();
    let [(_, key), (_, endpoint)] = &server.variables()[..] else {
        unreachable!()
    };
    let text = format!("AccountName=tester;AccountKey={key};BlobEndpoint={endpoint};");
    let variables = vec![
        ("AZURE_STORAGE_CONNECTION_STRING", text),
        ("AZURE_STORAGE_ENDPOINT", endpoint.clone()),
        ("IDENTITY_ENDPOINT", endpoint.clone()),
    ];
    holds_backups_log_archive_and_fleet(Site::init("az://hooks", variables));

    let mut site = Site::init("az://absent@tester/prod", server.variables());
    site.assert_refuses(binary, "the container does not exist");
    edit(&site.node, "absent@", "hooks@");
    site.set("AZURE_STORAGE_KEY", "d3Jvbmc=");
    site.assert_refuses(binary, "rejected the credentials");
}

#[test]
fn a_missing_bucket_and_a_wrong_key_are_named() {
    let server = gcs::start();
    let mut site = Site::init("gs://absent", gcs::variables(server, gcs::ACCOUNT));
    site.assert_refuses(binary, "the bucket does not exist");
    site.variables
        .extend(gcs::variables(server, "other@example.org"));
    site.assert_refuses(binary, "rejected the credentials");
    site.set("GOOGLE_SERVICE_ACCOUNT_KEY", "{}");
    site.assert_refuses(binary, "private_key");
    edit(&site.node, "type: gcs", "type: azure");
    assert_says(
        site.run(binary(), "check-config", 78),
        "must start with az://",
    );
}

#[test]
fn missing_credentials_are_named() {
    // It stands for the stores, and for metadata services that have no identity.
    let mock = respond_with(|_| (404, String::new(), String::new()));
    let variables = vec![
        ("GCE_METADATA_HOST", mock.to_string()),
        ("GCE_METADATA_IP", mock.to_string()),
        ("GOOGLE_BASE_URL", format!("http://{mock}")),
        (
            "IDENTITY_ENDPOINT",
            format!("http://{mock}/metadata/identity/oauth2/token"),
        ),
        ("AZURE_STORAGE_ENDPOINT", format!("http://{mock}")),
        ("AWS_METADATA_ENDPOINT", format!("http://{mock}")),
        ("AWS_ENDPOINT_URL", format!("http://{mock}")),
    ];
    for (store, advice) in [
        ("gs://hooks", "Set GOOGLE_APPLICATION_CREDENTIALS"),
        ("az://hooks@tester", "Set AZURE_STORAGE_KEY"),
        ("az://hooks", "set AZURE_STORAGE_ACCOUNT"),
        ("arn:aws:s3:::hooks/prod/*", "give the host an IAM role"),
    ] {
        Site::init(store, variables.clone()).assert_refuses(binary, advice);
    }
}
