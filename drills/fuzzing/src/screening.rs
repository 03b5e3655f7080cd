//! Screens a request as a node does, with a function in place of the provider's server.

use ankusa_config::Config;
use ankusa_cores::ingest::{Route, Screening, SourceTable};
use ankusa_net::server::Request;
use futures_lite::future::block_on;

const NOW_S: u64 = 1_800_000_000;

/// Returns the source's name and its decision, or `None` if the request is malformed or names no source.
/// `download` returns the response for a URL that the source requests.
pub(crate) fn screen(
    config: &Config,
    (head, body): (&[u8], &[u8]),
    download: impl Fn(&str) -> Vec<u8> + 'static,
) -> Option<(Vec<u8>, Screening)> {
    let peer = ([127, 0, 0, 1], 1).into();
    let request = Request::of(head.to_vec().into(), body.to_vec().into(), peer)?;
    let table = SourceTable::build(config, |_, _, _| Ok(ankusa_wal::SinkNo(0)));
    let table = table.expect("valid sources");
    table.set_fetch(Box::new(move |url| {
        Box::pin(std::future::ready(Ok(download(url).into())))
    }));
    let Route::Source(source) = table.route(request.head().path()) else {
        return None;
    };
    let screening = block_on(source.screen(&request, NOW_S, None));
    Some((source.name.to_vec(), screening))
}
