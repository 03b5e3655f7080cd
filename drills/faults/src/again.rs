//! Resends acked hooks after a restart, like a provider that missed the response. A node that has lost a
//! dedupe key then stores a second hook.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::client::post;
use crate::ledger::{Answer, Sent, body};

/// The number of newest keys to resend. As many again are spread over the whole run.
const KEYS: usize = 16;

/// How long a hook is retried until it is acked.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The result of resending acked hooks.
#[derive(Debug)]
pub struct Asked {
    /// The number of keys resent.
    pub keys: usize,
    /// A message for each key that the node did not recognize.
    pub forgotten: Vec<String>,
}

/// Resends a sample of the acked hooks with a dedupe key. The node must report each as a duplicate, with its
/// original id.
pub fn ask_again(address: SocketAddr, sent: &BTreeMap<u64, Sent>) -> Asked {
    let asked = some_of(sent);
    let mut connection = None;
    let mut forgotten = Vec::new();
    for (number, key, id) in &asked {
        let (body, end) = (
            body(*number, sent[number].bytes),
            Instant::now() + WAIT_TIMEOUT,
        );
        let answer = loop {
            let answer = post(&mut connection, address, Some(key), &body);
            if answer.is_err() {
                connection = None;
            }
            // A refusal does not mean that the key is lost, so retry until an ack or the timeout.
            let is_final = answer.as_ref().is_ok_and(Answer::is_ack);
            if is_final || Instant::now() > end {
                break answer;
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        let is_known = |answer: &Answer| {
            answer.is_ack() && answer.duplicate && answer.id.as_deref() == Some(*id)
        };
        if !answer.as_ref().is_ok_and(is_known) {
            forgotten.push(format!(
                "dedupe key lost: {key}, acked as {id}, now {answer:?}"
            ));
        }
    }
    Asked {
        keys: asked.len(),
        forgotten,
    }
}

/// Picks the newest keyed hooks, which a crash would lose first, and an evenly spaced sample of all. Returns
/// the request number, key and acked id of each.
fn some_of(sent: &BTreeMap<u64, Sent>) -> Vec<(u64, &str, &str)> {
    let all: Vec<(u64, &str, &str)> = sent
        .iter()
        .filter_map(|(number, row)| Some((*number, row.key.as_deref()?, row.acked()?)))
        .collect();
    let newest = all.len().saturating_sub(KEYS)..all.len();
    let spread = (0..KEYS).map(|at| at * all.len() / KEYS);
    let chosen: BTreeSet<usize> = newest.chain(spread.filter(|at| *at < all.len())).collect();
    chosen.into_iter().map(|at| all[at]).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use super::*;
    use crate::ledger::Ledger;

    /// A node that answers each request with the next of `answers`.
    fn node(answers: &'static [(u16, &'static str)]) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let mut reader = BufReader::new(listener.accept().unwrap().0);
            for (status, said) in answers {
                let (mut line, mut length) = (String::new(), 0);
                while line != "\r\n" {
                    line.clear();
                    reader.read_line(&mut line).unwrap();
                    if let Some(value) = line.strip_prefix("Content-Length: ") {
                        length = value.trim().parse().unwrap();
                    }
                }
                reader.read_exact(&mut vec![0; length]).unwrap();
                let answer = format!(
                    "HTTP/1.1 {status} x\r\nContent-Length: {}\r\n\r\n{said}",
                    said.len()
                );
                reader.get_mut().write_all(answer.as_bytes()).unwrap();
            }
        });
        address
    }

    fn acked(number: u64, id: &str, ledger: &Ledger) {
        ledger.sending(number, &body(number, 64), Some(&format!("key-{number}")));
        let answer = Answer {
            status: 201,
            id: Some(id.to_owned()),
            duplicate: false,
            error: None,
            retry_after: None,
        };
        ledger.ended(number, Some(answer));
    }

    #[test]
    fn only_the_first_id_called_a_duplicate_is_a_key_that_is_known() {
        let ledger = Ledger::default();
        for (number, id) in [(1, "a"), (2, "b"), (3, "c")] {
            acked(number, id, &ledger);
        }
        let node = node(&[
            (503, r#"{"error":"intake_pending"}"#),
            (201, r#"{"id":"a","duplicate":true}"#),
            (201, r#"{"id":"other","duplicate":true}"#),
            (201, r#"{"id":"c","duplicate":false}"#),
        ]);
        let asked = ask_again(node, &ledger.rows());
        assert_eq!((asked.keys, asked.forgotten.len()), (3, 2), "{asked:?}");
    }

    #[test]
    fn the_newest_keys_are_asked_for_and_some_of_all_others() {
        let ledger = Ledger::default();
        for number in 1..=400 {
            acked(number, "a", &ledger);
        }
        let rows = ledger.rows();
        let asked: Vec<u64> = some_of(&rows).iter().map(|(number, ..)| *number).collect();
        assert_eq!(asked.len(), 2 * KEYS);
        assert_eq!(asked[0], 1);
        assert!((385..=400).all(|number| asked.contains(&number)));
    }
}
