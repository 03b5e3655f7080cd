//! Applies the current filters of a source to a hook that a replay stores again, and renews its mark.

use ankusa_config::routing::RoutingConfig;
use ankusa_syntax::DECISION_MARK;
use ankusa_wal::format::filter_mark::FilterMark;
use ankusa_wal::format::{envelope, mismatch};
use ankusa_wal::hook::Headers;
use ankusa_wal::{Envelope, Host, Seq};

use super::select::select_stored;

/// Returns the names of the sinks for which the encoded hook is not to be queued. `config` is `None` if the source has
/// no filters. The hook may be encoded again, and then has no seq.
pub async fn refilter(
    config: Option<&RoutingConfig>,
    has_archive: bool,
    bytes: &mut Vec<u8>,
    host: &dyn Host,
) -> Vec<Box<[u8]>> {
    let Ok(hook) = Envelope::parse(bytes) else {
        return Vec::new();
    };
    let (mut mark, mut skipped) = (None, Vec::new());
    if let Some(config) = config {
        let decision = select_stored(config, 0..config.sinks.len(), &hook, Some(host)).await;
        mark = decision.mark(config, has_archive);
        if mark != Some(FilterMark::Unwanted) {
            skipped = decision.skipped_names(config);
        }
    }
    if mark != hook.filter_mark() {
        let headers = Marked { hook: &hook, mark };
        let draft = hook.draft_with(&headers);
        let mut marked = vec![0; envelope::encoded_len(&draft)];
        envelope::encode(&draft, Seq(0), &mut marked);
        *bytes = marked;
    }
    skipped
}

/// The headers of a hook, with `mark` in place of its own.
struct Marked<'a> {
    hook: &'a Envelope<'a>,
    mark: Option<FilterMark>,
}

impl Headers for Marked<'_> {
    fn visit(&self, each: &mut dyn FnMut(&[u8], &[u8])) {
        let mut headers = (self.hook.headers())
            .filter(|(name, _)| FilterMark::named(name).is_none())
            .peekable();
        let first = headers.next_if(|(name, _)| [DECISION_MARK, mismatch::MARK].contains(name));
        let mark = self.mark.map(|mark| (mark.name(), FilterMark::VALUE));
        for (name, value) in first.into_iter().chain(mark).chain(headers) {
            each(name, value);
        }
    }
}
