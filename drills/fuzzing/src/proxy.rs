//! PROXY protocol headers and `X-Forwarded-For` values.
//!
//! A header is read within its size limit, without consuming request bytes, and with the same result
//! however it is split. No value sent by a client overrides the address that its proxy appends.

use std::net::{IpAddr, SocketAddr};

use ankusa_net::server::proxy::{HEADER_BYTES_MAX, Parsed, TrustedProxies, parse_header};

/// Checks `input` as the start of a connection and as a header value.
pub fn check(input: &[u8]) {
    let mut len = 0;
    while let Some(read) = input.get(..len) {
        let parsed = parse_header(read);
        if let Ok(Parsed::Needs(more)) = parsed {
            len += more;
            assert!(more > 0 && len <= HEADER_BYTES_MAX);
            continue;
        }
        assert_eq!(parsed, parse_header(input));
        if parsed.is_ok() {
            assert_eq!(parse_header(&read[..len - 1]), Ok(Parsed::Needs(1)));
        }
        break;
    }

    let proxy = IpAddr::from([10, 0, 0, 1]);
    let trusted = TrustedProxies::from_iter([proxy.into()]);
    let value = [input, b", 192.0.2.1"].concat();
    let headers = [(&b"x-forwarded-for"[..], &value[..])];
    let client = trusted.client(SocketAddr::new(proxy, 1), headers.into_iter());
    assert_eq!(client.ip(), IpAddr::from([192, 0, 2, 1]));
}
