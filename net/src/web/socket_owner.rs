//! Asks the kernel which user owns a TCP socket on this host, through the netlink interface `sock_diag(7)`.
//!
//! The kernel looks the socket up in a hash table and answers before `send` returns, so this does not block a core.

#![expect(
    clippy::host_endian_bytes,
    reason = "netlink uses the byte order of the host"
)]

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Socket, Type};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
/// The states of a client that waits for a response: `ESTABLISHED`, and `FIN_WAIT1` and `FIN_WAIT2` after it has
/// closed its sending side.
const RECEIVING_STATES: [u8; 3] = [1, 4, 5];
/// The index of `lo` in every network namespace. A lookup with it finds the sockets that are bound to that interface,
/// and those that are bound to none.
const LOOPBACK_INTERFACE: u32 = 1;
/// The size of `struct nlmsghdr`, which starts every message.
const HEADER_BYTES: usize = 16;
/// The header and `struct inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// The user ID that owns the socket at `client`, which is connected to `server`. `None` if that socket is closed,
/// or not on this host.
pub(super) fn user_of(client: SocketAddr, server: SocketAddr) -> io::Result<Option<u32>> {
    let socket = Socket::new(
        Domain::from(AF_NETLINK),
        Type::DGRAM.nonblocking(),
        Some(NETLINK_SOCK_DIAG.into()),
    )?;
    socket.send(&request(client, server))?;
    let mut response = [0; 512];
    let size = (&socket).read(&mut response)?;
    Ok(parse(&response[..size]))
}

fn request(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let address = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let family = if client.is_ipv4() { AF_INET } else { AF_INET6 };
    let (sequence_and_sender, any_state) = ([0; 8], [0xff; 4]);
    let no_cookie = [0xff; 8];
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family, IPPROTO_TCP, 0, 0],
        &any_state,
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &address(client),
        &address(server),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &no_cookie,
    ]
    .concat();
    assert_eq!(request.len(), REQUEST_BYTES as usize);
    request
}

/// Reads `struct inet_diag_msg`. Any other message says that there is no such socket.
fn parse(response: &[u8]) -> Option<u32> {
    let (header, socket) = response.split_at_checked(HEADER_BYTES)?;
    let word = |at: usize| Some(u32::from_ne_bytes(*socket.get(at..)?.first_chunk()?));
    let (state, user, inode) = (*socket.get(1)?, word(64)?, word(68)?);
    // IMPORTANT: the kernel reports user 0 for a socket that its process has closed, and answers with a listener on
    // the same port if the socket is gone.
    let is_open = RECEIVING_STATES.contains(&state) && inode != 0;
    (header[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && is_open).then_some(user)
}
