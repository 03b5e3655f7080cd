//! Short faults of a bucket refuse no hook.

use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ankusa_harness::http::Message;
use ankusa_harness::store_proxy::{Action, StoreProxy};

use super::*;
use crate::backups::minio::{Minio, SECRET, USER};
use crate::harness::respond_with;

pub(super) fn behind_proxy() -> (Site, StoreProxy) {
    let proxy = StoreProxy::start(gcs::start()).unwrap();
    (
        Site::init("gs://hooks", gcs::variables(proxy.address, gcs::ACCOUNT)),
        proxy,
    )
}

fn is_log_write(request: &Message) -> bool {
    request.head.starts_with("PUT") && request.head.contains("records")
}

#[test]
fn lost_requests_and_dead_connections_refuse_no_hook() {
    let (mut site, proxy) = behind_proxy();
    site.serve();
    let body = json!("x".repeat(70_000));
    let mut ids = Vec::new();
    for mut actions in [
        vec![
            Action::HoldUntil(Instant::now() + Duration::from_secs(3)),
            Action::Lose,
            Action::Lose,
        ],
        vec![Action::Lose, Action::Lose, Action::Lose],
        vec![Action::Refuse(400, "RequestTimeout")],
        Vec::from_iter((0..4).map(|_| Action::Refuse(409, "ConditionalRequestConflict"))),
    ]
    .map(Vec::into_iter)
    {
        proxy.set_rule(move |request, _| match is_log_write(request) {
            true => actions.next().unwrap_or(Action::Forward),
            false => Action::Forward,
        });
        ids.push(site.node.post("app", &body));
    }
    let now = Instant::now();
    proxy.set_rule(move |_, opened| {
        if opened < now {
            Action::Lose
        } else {
            Action::Forward
        }
    });
    ids.push(site.post());
    site.lose_host();
    site.serve();
    site.assert_has(&ids);
}

#[test]
fn an_upload_that_outlasts_the_publish_timeout_is_not_repeated() {
    let (mut site, proxy) = behind_proxy();
    site.set("ANKUSA_ARCHIVE_ENABLED", false);
    site.set("ANKUSA_INTAKE_PUBLISH_TIMEOUT_MS", 2000);
    site.serve();
    site.run(binary(), "backup now", 0);
    proxy.limit_uploads(1_500_000);
    let before = proxy.uploaded();
    let body = json!("x".repeat(7_500_000));
    assert_eq!(
        site.node
            .call(site.node.ingest, "POST", "/webhooks/app", Some(&body))
            .0,
        503
    );
    site.node.until("a later hook", || {
        site.node
            .call(site.node.ingest, "POST", "/webhooks/app", Some(&json!(1)))
            .0
            == 201
    });
    let uploaded = proxy.uploaded() - before;
    assert!((7_500_000..8_000_000).contains(&uploaded), "{uploaded}");

    site.node.until("a problem that names the upload", || {
        site.node
            .call(site.node.ingest, "POST", "/webhooks/app", Some(&body));
        site.node.get("/v1/status").1["problems"]
            .to_string()
            .contains("faster than the upload")
    });
}

#[test]
fn the_default_timeout_stays_below_both_deadlines() {
    let site = Site::init("share", Vec::new());
    for (name, value, expected) in [
        ("ANKUSA_HTTP_LIMITS_REQUEST_DEADLINE_MS", "15000", 8000),
        ("ANKUSA_HTTP_LIMITS_REQUEST_DEADLINE_MS", "6000", 4000),
        ("ANKUSA_INTAKE_RECONCILE_DEADLINE_MS", "2001", 2000),
    ] {
        let env =
            ankusa_config::Env::of(&[("STRIPE_SECRET", "whsec_only-for-a-test"), (name, value)]);
        let loaded = ankusa_config::load(Some(&site.node.file()), &env).unwrap();
        assert_eq!(loaded.config.intake.unwrap().publish_timeout_ms, expected);
    }
}

#[test]
fn a_day_in_cold_storage_is_skipped_and_named() {
    let (mut site, proxy) = behind_proxy();
    site.serve();
    site.post();
    site.until_archived();
    site.node.stop();
    site.lose_host();
    proxy.set_rule(
        |request, _| match request.head.starts_with("GET /hooks/archive") {
            true => Action::Refuse(403, "InvalidObjectState"),
            false => Action::Forward,
        },
    );
    site.serve();
    site.node.until_logged("the search index skips a day");
    assert!(!site.status().to_string().contains("index_failing"));
    assert_says(
        site.run(binary(), "hook find --key unknown --source app", 1),
        "the search is incomplete",
    );
}

fn post_and_trim(site: &Site) -> [String; 2] {
    let position = |name: &str| site.node.get("/v1/wal").1["intake"][name].as_u64();
    let earliest = position("earliest").unwrap_or(0);
    let ids = [site.post(), site.post()];
    site.node.until("a trim", || {
        site.run(binary(), "backup now", 0);
        position("earliest") > Some(earliest)
    });
    ids
}

pub(super) fn record_heads(proxy: &StoreProxy) -> Receiver<String> {
    let (seen, heads) = channel();
    proxy.set_rule(move |request, _| {
        let _ = seen.send(request.head.clone());
        Action::Forward
    });
    heads
}

#[test]
fn trims_and_erasures_allow_for_soft_delete() {
    let (mut site, proxy) = behind_proxy();
    site.set("ANKUSA_BACKUP_KEEP", 1);
    site.serve();
    let [id, _] = post_and_trim(&site);
    post_and_trim(&site);
    let heads = record_heads(&proxy);
    post_and_trim(&site);
    post_and_trim(&site);
    let is_listing = |head: &String| head.contains("list-type") && head.contains("records");
    let listings = Vec::from_iter(heads.try_iter().filter(is_listing));
    assert!(!listings.is_empty());
    listings
        .iter()
        .for_each(|head| assert_says(head, "start-after"));
    assert_says(
        site.run(binary(), &format!("hook erase {id} --yes"), 0),
        "the soft delete of backup.store",
    );
}

#[test]
fn doctor_fails_if_a_listing_from_an_offset_is_empty() {
    let (site, proxy) = behind_proxy();
    proxy.set_rule(|request, _| match request.head.contains("start-after=") {
        true => Action::Refuse(200, "NoObjects"),
        false => Action::Forward,
    });
    assert_says(
        site.run(binary(), "doctor --json", 1),
        "the listing omits later objects",
    );
}

#[test]
fn an_empty_day_of_a_hierarchical_namespace_is_listed_once() {
    let (seen, heads) = channel();
    let azure = respond_with(move |request| {
        let is_top = request.head.contains("prefix=a%2F&");
        let days = (1..=12)
            .filter(|_| is_top)
            .map(|day| format!("<BlobPrefix><Name>a/date=2020-01-{day:02}/</Name></BlobPrefix>"));
        let mut blobs = String::from_iter(days);
        if request.head.contains("2020-01-0") {
            blobs += "<Blob><Name>a/date=2020-01-01/hour=00</Name><Properties><ResourceType>directory</ResourceType>\
                <Last-Modified>Wed, 01 Jan 2020 00:00:00 GMT</Last-Modified><Content-Length>0</Content-Length>\
                <Content-Type>a/b</Content-Type></Properties></Blob>";
            let _ = seen.send(request.head);
        }
        (
            200,
            String::new(),
            format!("<EnumerationResults><Blobs>{blobs}</Blobs></EnumerationResults>"),
        )
    });
    let account = format!("AccountName=own;AccountKey=a2V5;BlobEndpoint=http://{azure}/own");
    let settings = "archive: { enabled: false, store: { type: azure, url: 'az://hooks@own/a' } }\n";
    let node = Node::start_as(
        azure,
        &[("AZURE_STORAGE_CONNECTION_STRING", &account)],
        settings,
        "",
    );
    for _ in 0..2 {
        node.ask(&["hook", "list"]);
    }
    assert_eq!(heads.try_iter().count(), 9);
}

#[test]
#[ignore = "needs minio"]
fn with_minio_no_listing_of_a_versioned_log_starts_at_its_beginning() {
    let minio = Minio::start();
    minio
        .request_with(
            "PUT",
            "locked",
            &["-H", "x-amz-bucket-object-lock-enabled: true"],
        )
        .unwrap();
    let proxy = StoreProxy::start(minio.address).unwrap();
    let keys = vec![
        ("AWS_ACCESS_KEY_ID", USER.into()),
        ("AWS_SECRET_ACCESS_KEY", SECRET.into()),
    ];
    let mut site = Site::init(
        &format!("s3://locked --endpoint http://{}", proxy.address),
        keys,
    );
    site.set("ANKUSA_BACKUP_KEEP", 1);
    site.serve();
    site.node.until_logged("has versioning");
    let mut ids = Vec::from_iter((0..3).flat_map(|_| post_and_trim(&site)));
    let heads = record_heads(&proxy);
    ids.extend(post_and_trim(&site));
    ids.push(site.post());
    site.lose_host();
    site.serve();
    site.assert_has(&ids);
    let listings = Vec::from_iter(heads.try_iter().filter(|head| head.contains("list-type")));
    for dir in ["records", "state", "n-1%2Fmanifests"] {
        let own = Vec::from_iter(listings.iter().filter(|head| head.contains(dir)));
        assert!(!own.is_empty(), "{dir}: {listings:?}");
        own.iter().for_each(|head| assert_says(head, "start-after"));
    }
    assert_says(site.run(binary(), "doctor --json", 0), "has versioning");
}
