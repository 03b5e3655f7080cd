//! Downloads and caches the JSON Web Key Set of one source on one core, or of `admin.oidc`.
//!
//! Anyone can send a token with an unknown key ID, so downloads are rate-limited. The issuer may just have added a key,
//! so a token with an unknown key is invalid only if a download that ended after its arrival lacks that key too. If the
//! rate limit prevents such a download, the result is `Unavailable`, and the sender can retry.

use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;

use ankusa_syntax::jwks::{self, SigningKey};
use ankusa_wal::host::LocalFuture;
use bytes::Bytes;
use futures_util::future::{FutureExt, Shared};

use crate::ingest::refusals::LOG_INTERVAL;
use crate::ingest::screen::Rejection;

/// The shortest time between two downloads.
const INTERVAL_S: u64 = 10;
/// The age at which keys are downloaded again.
const REFRESH_S: u64 = 3600;
/// The age up to which keys are used while downloads fail.
const AGE_S_MAX: u64 = 86_400;

type Keys = Rc<[SigningKey]>;
/// A download that several requests can wait for. Its result is `None` if it failed.
type Download = Shared<LocalFuture<Option<Keys>>>;

/// The keys of the last successful download, and the latest download, which may still run. Each is stored with the
/// time at which its download began.
#[derive(Default)]
pub struct KeySet {
    cached: RefCell<Option<(u64, Keys)>>,
    latest: RefCell<Option<(u64, Download)>>,
}

impl KeySet {
    /// Whether the latest download has failed.
    pub fn has_failed(&self) -> bool {
        let latest = self.latest.borrow();
        latest
            .as_ref()
            .is_some_and(|(_, download)| matches!(download.peek(), Some(None)))
    }

    /// Calls `decode` with the cached keys, and with new ones if those are old or it returns `None`.
    ///
    /// # Cancel safety
    /// Dropping it suspends the download until another request waits for it or replaces it.
    pub(super) async fn with_keys<T>(
        &self,
        now_s: u64,
        fetch: impl FnOnce() -> LocalFuture<Result<Bytes, Box<dyn Error>>>,
        decode: impl Fn(&[SigningKey]) -> Option<T>,
    ) -> Result<Option<T>, Rejection> {
        let cached = self.cached.borrow().clone();
        let cached = cached.map(|(at_s, keys)| (now_s.saturating_sub(at_s), keys));
        let is_fresh = cached.as_ref().is_some_and(|(age_s, _)| *age_s < REFRESH_S);
        let usable = cached.filter(|(age_s, _)| *age_s < AGE_S_MAX);
        let known = usable.and_then(|(_, keys)| decode(&keys));
        let recent = self.latest.borrow().clone();
        let recent = recent.filter(|(at_s, _)| now_s < at_s + INTERVAL_S);
        if known.is_some() && (is_fresh || recent.is_some()) {
            return Ok(known);
        }
        let (began_s, download) = match recent {
            Some((_, download)) if download.peek().is_some() => return Err(Rejection::Unavailable),
            Some(running) => running,
            None => {
                let download = read(fetch()).boxed_local().shared();
                self.latest.replace(Some((now_s, download.clone())));
                (now_s, download)
            }
        };
        let Some(keys) = download.await else {
            return known.map(Some).ok_or(Rejection::Unavailable);
        };
        self.cached.replace(Some((began_s, Rc::clone(&keys))));
        Ok(decode(&keys))
    }
}

async fn read(response: LocalFuture<Result<Bytes, Box<dyn Error>>>) -> Option<Keys> {
    let invalid = "not a JSON Web Key Set with 1 to 1,024 public signing keys";
    let keys = (response.await).and_then(|json| Ok(jwks::parse(&json).ok_or(invalid)?));
    if let Err(error) = &keys {
        ankusa_limits::log_limited!(warn, LOG_INTERVAL, %error, "cannot download the keys at verify.jwks_url or admin.oidc.jwks_url; a token without a cached key gets 503");
    }
    keys.ok().map(Keys::from)
}
