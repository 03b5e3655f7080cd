//! The places in which a row waits.
//!
//! A *row* is the delivery of one hook to one sink. A *lane* is the queue of one sink on one shard. A
//! *pull sink* is one whose consumers fetch its hooks. A fetched hook is *leased*: no other consumer
//! gets it for a time.
//!
//! | Module | The row waits for |
//! |---|---|
//! | `sequence` | The end of a `debounce` period, or the earlier hooks of its ordered group |
//! | `shared_order` | The earlier hooks of its group on other shards |
//! | `wheel` | Its due time |
//! | `ready`, `turns` | Its turn in its sink's lane |
//! | `demand`, `lease` | A consumer of a pull sink, and then the end of its lease |
//!
//! `links` has the lists that the wheel and the lanes are built from. None of these modules does I/O or
//! reads a clock. Their state belongs to one shard and is used on its core, except `demand`, which all
//! cores share. `shared_order` also uses a table of the whole node, with each shard's oldest hook of
//! each group. `row_key` has the name of a row that stays valid after its hook has left the store.

pub(crate) mod demand;
pub mod lease;
pub(crate) mod links;
pub(crate) mod ready;
pub(crate) mod row_key;
pub(crate) mod sequence;
pub(crate) mod shared_order;
pub(crate) mod turns;
pub(crate) mod wheel;
