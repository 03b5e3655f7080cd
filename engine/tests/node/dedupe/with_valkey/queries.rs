//! A signed request that is sent to another node with another query.

use ankusa_harness::valkey::Valkey;

use crate::dedupe::queries::{outcome, pay};
use crate::harness::*;

pub(crate) fn start(server: &Valkey, sink: &Sink) -> Node {
    let settings = format!(
        "{}wal: {{ segment_bytes: 2 MiB }}\ndedupe: {{ scope: fleet }}\n\
         fleet: {{ redis_url: '{}', timeout_ms: 10000 }}\n",
        super::new_node(),
        server.url()
    );
    crate::dedupe::queries::start(sink, &settings, "provider: stripe")
}

#[test]
#[ignore = "needs valkey-server"]
fn a_copy_with_another_query_is_kept_at_another_node() {
    for first in ["", "?shop=eu"] {
        let (server, sink) = (Valkey::start("").unwrap(), Sink::start(200));
        let (mut a, b) = (start(&server, &sink), start(&server, &sink));
        pay(&a, first, 1);
        assert_eq!(outcome(&a, &sink), [1, 0]);
        a.stop();
        for query in ["?a=1", "", "?shop=eu", "?a=1", first] {
            pay(&b, query, 2);
        }
        assert_eq!(outcome(&b, &sink), [1, 2], "{first}");
    }
}
