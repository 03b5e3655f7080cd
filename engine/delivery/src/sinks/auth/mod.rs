//! Adds a bearer token or an AWS signature to the HTTP requests of a sink, and renews the credentials.
//!
//! A delivery that has no usable token is postponed without using an attempt, so a failing token
//! source makes no dead letters. A fetch runs in its own task or thread, so the timeout of an attempt
//! cannot cancel it. Runs on a shard core.

mod aws;
mod cache;
mod fetch;
mod google;
pub(crate) mod sigv4;

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ankusa_wal::{Host, TaskClass};
use futures_lite::FutureExt;

pub(super) use self::cache::TokenCache;
use ankusa_config::delivery::ExchangeRules;
use ankusa_config::sink_auth::{AwsConfig, ServiceAccount, SinkAuth};
use ankusa_config::{Config, Secret};
use ankusa_limits::Site;

use self::cache::{Fetched, Lookup, Token};
use self::fetch::{TokenEndpoint, TokenError};
use super::shaping::Additions;
use super::{Delivery, HttpSink, Sink, SinkContext, SinkError};
use crate::dispatch::{AttemptCause, AttemptOutcome, Report};

/// How long an attempt waits for a fetch. The rest of its timeout is needed for the request.
const WAIT_MS_MAX: u64 = 400;
const POLL: Duration = Duration::from_millis(5);
/// The delay after a fetch that is still in progress.
const FETCHING_AGAIN_MS: u64 = 100;
/// The delay after the sink rejected the token of a file that has not changed.
const REJECTED_AGAIN_MS: u64 = 1_000;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The token source of one sink, on one core.
pub(super) struct Auth {
    source: Source,
    /// The name of the source in errors.
    place: String,
    cache: Arc<Mutex<TokenCache>>,
    host: Rc<dyn Host>,
    wait_ms: u64,
    /// Whether a 401 for the current token postpones the delivery.
    waits_after_rejection: bool,
    log: Site,
}

enum Source {
    Endpoint(Box<TokenEndpoint>),
    File(PathBuf),
    Fixed(Secret),
    Aws(Box<AwsConfig>),
    GoogleAccount {
        endpoint: Box<HttpSink>,
        account: ServiceAccount,
        audience: Option<String>,
    },
    GoogleMetadata {
        audience: Option<String>,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("cannot get a token from {0}: {1}")]
pub(super) struct NoToken(String, TokenError);

impl Auth {
    pub(super) fn new(
        auth: &SinkAuth,
        options: &ExchangeRules,
        config: &Config,
        context: &SinkContext,
        cache: Arc<Mutex<TokenCache>>,
    ) -> Result<Rc<Auth>, SinkError> {
        let (source, place) = match auth {
            SinkAuth::OAuth2(oauth2) => {
                let proxy = config.outbound.proxy.clone();
                let endpoint = TokenEndpoint::new(oauth2, options, proxy, context)?;
                (
                    Source::Endpoint(Box::new(endpoint)),
                    oauth2.token_url.origin(),
                )
            }
            SinkAuth::TokenFile(path) => (Source::File(path.clone()), path.display().to_string()),
            SinkAuth::Token(token) => (Source::Fixed(token.clone()), "the configuration".into()),
            SinkAuth::Aws(aws) => (
                Source::Aws(Box::new(AwsConfig {
                    keys: aws.keys.clone().or(config.runtime.aws_keys.clone()),
                    ..*aws.clone()
                })),
                "the AWS credential sources".into(),
            ),
            SinkAuth::Google(google) => match (google.account.clone(), google.audience.clone()) {
                (Some(account), audience) => {
                    let mut endpoint = Box::new(HttpSink::for_api(
                        &account.token_url,
                        fetch::TIMEOUT_MS,
                        context,
                    )?);
                    endpoint.configure(ExchangeRules::default(), config.outbound.proxy.clone());
                    let place = account.token_url.origin();
                    (
                        Source::GoogleAccount {
                            endpoint,
                            account,
                            audience,
                        },
                        place,
                    )
                }
                (None, audience) => (
                    Source::GoogleMetadata { audience },
                    "the Google metadata server".into(),
                ),
            },
        };
        Ok(Rc::new(Auth {
            // Another program renews a file, possibly after its token has expired.
            waits_after_rejection: matches!(source, Source::File(_))
                && options.statuses.is_retried(401).is_none(),
            source,
            place,
            cache,
            host: Rc::clone(&context.host),
            wait_ms: match config.has_wal() {
                true => WAIT_MS_MAX.min(config.dispatch.attempt_timeout_ms / 4),
                // There is no later attempt.
                false => fetch::TIMEOUT_MS,
            },
            log: Site::new(),
        }))
    }

    pub(super) fn note_resets(&self, resets: u64) {
        self.cache().note_resets(resets);
    }

    /// Makes one attempt. After a 401 or 403, it sends the request once more if it gets another token.
    pub(super) async fn attempt(
        self: &Rc<Self>,
        sink: &Sink,
        delivery: &Delivery<'_>,
        added: Additions<'_>,
        report: &mut Report,
    ) -> AttemptOutcome {
        let mut rejected: Option<(Token, AttemptOutcome)> = None;
        let (token, outcome) = loop {
            let token = match self.token().await {
                Lookup::Ready(token) => token,
                Lookup::Fetching => return postpone(report, None, FETCHING_AGAIN_MS),
                Lookup::Failed { error, again_ms } => {
                    return postpone(report, Some(error), again_ms);
                }
            };
            if let Some(unchanged) = rejected.take_if(|(old, _)| Arc::ptr_eq(old, &token)) {
                break unchanged;
            }
            let send = async |added: Additions<'_>| sink.attempt(delivery, added, report).await;
            let outcome = self.with(&token, added, send).await;
            match report.response.status {
                401 | 403 if rejected.is_some() => break (token, outcome),
                401 | 403 => self.cache().rejected(&token, self.host.steady_ms()),
                0 => return outcome,
                _ => {
                    self.cache().accepted(&token);
                    return outcome;
                }
            }
            rejected = Some((token, outcome));
        };
        let mut cache = self.cache();
        if !cache.is_current(&token) {
            return postpone(report, None, FETCHING_AGAIN_MS);
        }
        // A 403 may concern only this hook, so it does not hold the others.
        if self.waits_after_rejection
            && report.response.status == 401
            && !cache.is_about_hook(delivery.hook.id)
        {
            let error = format!("the sink responds with 401 to the token in {}", self.place);
            return postpone(report, Some(error), REJECTED_AGAIN_MS);
        }
        outcome
    }

    /// Fetches credentials for a single request.
    pub(super) async fn once<T>(
        &self,
        send: impl AsyncFnOnce(Additions<'_>) -> T,
    ) -> Result<T, NoToken> {
        let token = self.fetch_in_time().await?.header;
        Ok(self.with(&token, Additions::default(), send).await)
    }

    async fn with<T>(
        &self,
        token: &Secret,
        added: Additions<'_>,
        send: impl AsyncFnOnce(Additions<'_>) -> T,
    ) -> T {
        let signer = match &self.source {
            Source::Aws(config) => Some(aws::signer(config, token)),
            _ => None,
        };
        let authorization = signer.is_none().then(|| token.expose());
        send(Additions {
            aws: signer.as_ref(),
            authorization,
            ..added
        })
        .await
    }

    /// The lock is held only for a few instructions, and never across an `await`.
    fn cache(&self) -> MutexGuard<'_, TokenCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn token(self: &Rc<Self>) -> Lookup {
        let until_us = self.host.mono_us() + self.wait_ms * 1000;
        loop {
            let (is_due, found) = {
                let (mut cache, now_ms) = (self.cache(), self.host.steady_ms());
                (cache.start_fetch(now_ms), cache.lookup(now_ms))
            };
            if is_due {
                self.host
                    .spawn(TaskClass::Dispatch, Box::pin(Rc::clone(self).renew()));
            }
            if !matches!(found, Lookup::Fetching) || self.host.mono_us() >= until_us {
                return found;
            }
            self.host.sleep(POLL).await;
        }
    }

    async fn fetch_in_time(&self) -> Result<Fetched, NoToken> {
        let timeout = async {
            self.host
                .sleep(Duration::from_millis(fetch::TIMEOUT_MS))
                .await;
            Err(TokenError::Timeout)
        };
        let result = self.fetch().or(timeout).await;
        result.map_err(|error| NoToken(self.place.clone(), error))
    }

    async fn renew(self: Rc<Self>) {
        let result = self
            .fetch_in_time()
            .await
            .map_err(|error| error.to_string());
        if let Err(error) = &result
            && let Some(left_out) = self.log.admit(LOG_INTERVAL)
        {
            tracing::warn!(left_out, error, "cannot renew the token of a sink");
        }
        self.cache().finish_fetch(result, self.host.steady_ms());
    }

    async fn fetch(&self) -> Result<Fetched, TokenError> {
        let now_s = self.host.wall_ms() / 1000;
        match &self.source {
            Source::Endpoint(endpoint) => endpoint.fetch().await,
            Source::File(path) => self.on_thread(path, |path| fetch::read_file(&path)).await,
            Source::Fixed(token) => fetch::with_lifetime(token.expose(), u64::MAX),
            Source::Aws(config) => match &config.keys {
                Some(keys) => aws::cached(keys.each_ref().map(Secret::expose_str)),
                None => {
                    self.on_thread(&config.region, |region| aws::of_node(&region))
                        .await
                }
            },
            Source::GoogleAccount {
                endpoint,
                account,
                audience,
            } => google::from_account(endpoint, account, audience.as_deref(), now_s).await,
            Source::GoogleMetadata { audience } => {
                self.on_thread(audience, move |audience| {
                    google::from_metadata(audience.as_deref(), now_s)
                })
                .await
            }
        }
    }

    async fn on_thread<T: Clone + Send + 'static>(
        &self,
        input: &T,
        fetch: impl FnOnce(T) -> Result<Fetched, TokenError> + Send + 'static,
    ) -> Result<Fetched, TokenError> {
        let (thread, input) = (
            std::thread::Builder::new().name("sink-token".into()),
            input.clone(),
        );
        let reader = thread.spawn(move || fetch(input))?;
        while !reader.is_finished() {
            self.host.sleep(POLL).await;
        }
        reader.join().unwrap_or(Err(TokenError::Invalid))
    }
}

/// The scheduler holds the whole sink for `again_ms`, and `status` shows the error.
fn postpone(report: &mut Report, error: Option<String>, again_ms: u64) -> AttemptOutcome {
    report.clear();
    report.error = error;
    let cause = AttemptCause::Token;
    AttemptOutcome::NotMade { cause, again_ms }
}
