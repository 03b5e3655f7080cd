//! Renews temporary credentials in the background.
//!
//! The library renews them inside a request, four or five minutes before they expire, and fails that
//! request if the renewal fails.

use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use object_store::{CredentialProvider, Error, Result};

use super::transport::Boxed;

/// The `store` of an error that occurred while credentials were fetched.
pub(super) const ERROR_LABEL: &str = "credentials";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long credentials are used after the library has last returned them.
const GRACE: Duration = Duration::from_secs(180);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

#[derive(Debug)]
struct Cached<T> {
    credential: Arc<T>,
    check_at: Instant,
    usable_until: Instant,
}

#[derive(Debug)]
struct Cache<T> {
    source: Provider<T>,
    last: Mutex<Option<Cached<T>>>,
}

#[derive(Debug)]
struct Renewing<T>(Arc<Cache<T>>);

pub(super) fn renewing<T: Debug + Send + Sync + 'static>(source: &Provider<T>) -> Provider<T> {
    Arc::new(Renewing(Arc::new(Cache {
        source: Arc::clone(source),
        last: Mutex::default(),
    })))
}

impl<T: Debug + Send + Sync + 'static> Cache<T> {
    fn last(&self) -> MutexGuard<'_, Option<Cached<T>>> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn get(self: Arc<Self>, now: Instant) -> Result<Arc<T>> {
        if let Some(last) = self.last().as_mut().filter(|last| now < last.usable_until) {
            if now >= last.check_at {
                last.check_at = now + CHECK_INTERVAL;
                tokio::spawn(Arc::clone(&self).fetch(now));
            }
            return Ok(Arc::clone(&last.credential));
        }
        self.fetch(now).await
    }

    async fn fetch(self: Arc<Self>, now: Instant) -> Result<Arc<T>> {
        let fetched = self.source.get_credential().await;
        let credential = fetched.map_err(|error| Error::Generic {
            store: ERROR_LABEL,
            source: error.into(),
        })?;
        *self.last() = Some(Cached {
            credential: Arc::clone(&credential),
            check_at: now + CHECK_INTERVAL,
            usable_until: now + GRACE,
        });
        Ok(credential)
    }
}

impl<T: Debug + Send + Sync + 'static> CredentialProvider for Renewing<T> {
    type Credential = T;

    fn get_credential<'own, 'call>(&'own self) -> Boxed<'call, Result<Arc<T>>>
    where
        'own: 'call,
        Self: 'call,
    {
        Box::pin(Arc::clone(&self.0).get(Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    /// Returns 0 and 1, and then fails.
    #[derive(Debug, Default)]
    struct Source(AtomicU32);

    impl CredentialProvider for Source {
        type Credential = u32;

        fn get_credential<'own, 'call>(&'own self) -> Boxed<'call, Result<Arc<u32>>>
        where
            'own: 'call,
            Self: 'call,
        {
            Box::pin(std::future::ready(
                match self.0.fetch_add(1, Ordering::Relaxed) {
                    number @ 0..2 => Ok(Arc::new(number)),
                    _ => Err(Error::NotSupported {
                        source: "down".into(),
                    }),
                },
            ))
        }
    }

    #[tokio::test]
    async fn a_failed_renewal_fails_no_request_until_the_credentials_are_old() {
        let cache = Arc::new(Cache::<u32> {
            source: Arc::new(Source::default()),
            last: Mutex::default(),
        });
        let start = Instant::now();
        for (seconds, expected) in [
            (0, Some(0)),
            (10, Some(0)),
            (20, Some(1)),
            (189, Some(1)),
            (190, None),
        ] {
            let found = Arc::clone(&cache)
                .get(start + Duration::from_secs(seconds))
                .await;
            assert_eq!(found.ok().map(|number| *number), expected, "{seconds}");
            tokio::task::yield_now().await;
        }
    }
}
