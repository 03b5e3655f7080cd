//! Plain words for TLS errors. Most clients pass these errors on only as text.

/// The library's text, and its replacement.
#[rustfmt::skip]
const TEXTS: &[(&str, &str)] = &[
    ("certificate: Other(OtherError(CaUsedAsEndEntity))", "certificate: it is self-signed or a CA's, and is not trusted; name it in tls.ca or SSL_CERT_FILE"),
    ("certificate: Other(OtherError(UnsupportedCertVersion))", "certificate: it is not X.509 v3; issue it again with a subject alternative name"),
    ("certificate: UnknownIssuer", "certificate: its CA is not trusted (UnknownIssuer); name the CA in tls.ca or SSL_CERT_FILE"),
    ("certificate: BadSignature", "certificate: the trusted CA of that name did not sign it"),
    ("certificate: Expired", "certificate: it has expired"),
    ("certificate: NotValidYet", "certificate: it is not valid yet; check the clock"),
    ("alert: CertificateRequired", "alert: the server requires a client certificate (CertificateRequired)"),
    ("alert: UnknownCA", "alert: the server does not trust the client certificate (UnknownCA)"),
    ("received corrupt message of type InvalidContentType", "the server does not use TLS on this port; check the URL scheme, the port and the tls settings"),
];

pub fn explain(error: String) -> String {
    match TEXTS.iter().find(|(from, _)| error.contains(from)) {
        Some((from, to)) => error.replace(from, to),
        None => error,
    }
}
