//! Orders one certificate, and answers the CA's TLS-ALPN-01 challenges (RFC 8737) on the ingest port.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use ankusa_config::acme::Acme;
use ankusa_net::tls::CurrentIdentity;
use ankusa_runtime::http_client;
use ankusa_runtime::system::System;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient,
    Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::shared::{Proofs, Shared};
use super::{AcmeError, write_private};

const ALPN: &[u8] = b"acme-tls/1";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_secs(150));

/// Returns the chain and the key as PEM. `identity` keeps answering the challenges until it is replaced.
/// `peers` are asked to answer them too.
pub(super) async fn run(
    settings: &Acme,
    dir: &Path,
    identity: &CurrentIdentity,
    peers: Option<&Arc<Shared>>,
) -> Result<String, AcmeError> {
    // An account belongs to one CA and one contact address.
    let owner = format!(
        "{} {}",
        settings.directory,
        settings.email.as_deref().unwrap_or("")
    );
    let hash = siphasher::sip::SipHasher13::new().hash(owner.as_bytes());
    let account_file = dir.join(format!("account-{hash:016x}.json"));
    let account = account(settings, &account_file).await?;
    let names: Vec<_> = settings
        .domains
        .iter()
        .cloned()
        .map(Identifier::Dns)
        .collect();
    let order = account.new_order(&NewOrder::new(&names)).await;
    if let Err(Error::Api(problem)) = &order
        && problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:accountDoesNotExist")
    {
        fs::remove_file(&account_file).map_err(|error| AcmeError::File(account_file, error))?;
    }
    let mut order = order?;
    let mut proofs = Proofs::new();
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let mut challenge = authorization
            .challenge(ChallengeType::TlsAlpn01)
            .ok_or(Error::Unsupported("TLS-ALPN-01"))?;
        let domain = challenge.identifier().to_string();
        let digest = challenge.key_authorization().digest().as_ref().to_vec();
        present(identity, domain.clone(), &digest)?;
        proofs.insert(domain, digest);
        if let Some(peers) = peers.cloned() {
            let proofs = proofs.clone();
            let announced = tokio::task::spawn_blocking(move || peers.announce(&proofs));
            announced
                .await
                .map_err(|error| AcmeError::Runtime(error.into()))?;
        }
        challenge.set_ready().await?;
    }
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        // Only the challenge says why.
        let mut authorizations = order.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            let challenges = &authorization.refresh().await?.challenges;
            if let Some(problem) = challenges
                .iter()
                .find_map(|challenge| challenge.error.clone())
            {
                return Err(Error::Api(problem).into());
            }
        }
    }
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&POLLING).await?;
    Ok(format!("{chain}\n{key}"))
}

async fn account(settings: &Acme, file: &Path) -> Result<Account, AcmeError> {
    let read_ca = |path: &Path| fs::read(path).map_err(|error| AcmeError::File(path.into(), error));
    let ca = settings.ca.as_deref().map(read_ca).transpose()?;
    let client = http_client::builder(ca.as_deref())?
        .timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(unreachable)?;
    let builder = Account::builder_with_http(Box::new(Client(client)));
    match fs::read(file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(credentials) => return Ok(builder.from_credentials(credentials).await?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(AcmeError::File(file.into(), error)),
    }
    let contact = settings
        .email
        .as_ref()
        .map(|email| format!("mailto:{email}"));
    let contact = contact.as_deref();
    let new = NewAccount {
        contact: contact.as_slice(),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let (account, credentials) = builder
        .create(&new, settings.directory.clone(), None)
        .await?;
    write_private(file, &serde_json::json!(credentials).to_string())?;
    Ok(account)
}

pub(super) fn present(
    identity: &CurrentIdentity,
    domain: String,
    digest: &[u8],
) -> Result<(), AcmeError> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([domain.clone()])?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
    let chain = vec![params.self_signed(&key)?.der().clone()];
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let signer = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)?;
    identity.edit(|config| {
        config.alpn_protocols.push(ALPN.into());
        config.cert_resolver = Arc::new(Challenge {
            domain,
            proof: Arc::new(CertifiedKey::new(chain, signer)),
            others: Arc::clone(&config.cert_resolver),
        });
    });
    Ok(())
}

/// Presents the proof to the CA, and the usual certificate to every other client.
#[derive(Debug)]
struct Challenge {
    domain: String,
    proof: Arc<CertifiedKey>,
    others: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for Challenge {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_ca = hello.alpn().is_some_and(|offered| offered.eq([ALPN]));
        match is_ca && hello.server_name() == Some(self.domain.as_str()) {
            true => Some(Arc::clone(&self.proof)),
            false => self.others.resolve(hello),
        }
    }
}

struct Client(reqwest::Client);

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let request = client
                .request(head.method, head.uri.to_string())
                .headers(head.headers);
            let response = request
                .body(body.to_bytes())
                .send()
                .await
                .map_err(unreachable)?;
            let response = http::Response::<reqwest::Body>::from(response);
            let mut response =
                BytesResponse::from(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)));
            // The library's own error lacks the time.
            if matches!(response.parts.status.as_u16(), 429 | 503) {
                let body = response.body.into_bytes().await.map_err(Error::Other)?;
                let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
                return Err(Error::Other(Box::new(AcmeError::Busy {
                    detail: problem["detail"]
                        .as_str()
                        .unwrap_or("no reason given")
                        .into(),
                    retry_at_s: retry_at_s(&response.parts.headers).unwrap_or(0),
                })));
            }
            Ok(response)
        })
    }
}

fn retry_at_s(headers: &http::HeaderMap) -> Option<u64> {
    let value = headers.get(http::header::RETRY_AFTER)?.to_str().ok()?;
    if let Ok(delay_s) = value.parse() {
        return Some((System::REAL.wall_ms() / 1000).saturating_add(delay_s));
    }
    let time = httpdate::parse_http_date(value).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

fn unreachable(error: reqwest::Error) -> Error {
    Error::Other(Box::new(AcmeError::Unreachable(http_client::cause(&error))))
}
