//! Keyed rows and quarantined hooks, compared with a model across fences, concurrent checkpoints,
//! relocation and power cuts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::disk::sim::{Fault, OpKind, SimDisk};
use crate::format::envelope;
use crate::state::Holds;
use crate::{Envelope, HookId, KeyedRow, Outcome, Record, Store, TableId, TaskClass, TrailRow};

const SETTINGS: TableId = TableId(7);
const BODY_BYTES: usize = 300;

/// The rows, and the number of the last lifecycle record.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model(BTreeMap<(TableId, Vec<u8>), Vec<u8>>, u64);

/// Reads the model from a store, and checks that the quarantined hooks match their index.
fn observe(rig: &Rig) -> Model {
    let state = rig.store.state();
    let mut model = Model(BTreeMap::new(), state.meta().lifecycle_last());
    for table in [TableId::QUARANTINE, SETTINGS] {
        for (key, value) in state.table(table).iter() {
            model.0.insert((table, key.into()), value.into());
        }
    }
    let hooks = state.hooks().filter_map(|slot| state.hook(slot));
    let held: Vec<_> = hooks.filter(|h| h.holds.has(Holds::QUARANTINE)).collect();
    let bytes: u64 = held.iter().map(|hook| u64::from(hook.location.len)).sum();
    assert_eq!(state.quarantined_bytes(), bytes);
    assert_eq!(state.table(TableId::QUARANTINE).len(), held.len());
    for (key, _) in state.table(TableId::QUARANTINE).iter() {
        let id = HookId(key.try_into().unwrap());
        assert!(state.quarantined(id).is_some() && state.slot_of_id(id).is_none());
    }
    drop(state);
    for hook in held {
        let stored = rig.run(rig.store.read(hook.seq)).unwrap();
        let body = body_of(hook.id.0[15].into(), BODY_BYTES);
        assert_eq!(Envelope::parse(&stored).unwrap().body, body);
    }
    model
}

/// Submits group `n` and returns the model as it is once that group is durable.
async fn step(store: &Store<SimDisk>, n: u64, mut model: Model) -> Model {
    let mut group = begin_group(store, 8192).await;
    let (seq, body) = (store.next_seq(), body_of(n, BODY_BYTES));
    let mut bytes = vec![0; envelope::encoded_len(&draft(n, &body))];
    envelope::encode(&draft(n, &body), seq, &mut bytes);
    group.quarantined_hook(seq, &bytes);
    let setting = (!n.is_multiple_of(4)).then(|| body_of(n, 5000));
    let mut rows = vec![
        (TableId::QUARANTINE, id_of(n).0.to_vec(), Some(vec![1])),
        (SETTINGS, vec![(n % 5) as u8], setting),
    ];
    let earlier = id_of(n - 2).0.to_vec();
    match n % 3 {
        0 => rows.push((TableId::QUARANTINE, earlier, None)),
        1 => {
            group.hook(&draft(n - 2, b"released"));
            model.0.remove(&(TableId::QUARANTINE, earlier));
        }
        _ => {}
    }
    for (table, key, value) in rows {
        match value.clone() {
            Some(value) => model.0.insert((table, key.clone()), value),
            None => model.0.remove(&(table, key.clone())),
        };
        let (key, value) = (key.into(), value.map(Box::from));
        group.row(KeyedRow { table, key, value });
    }
    group.record_with_rows(Record::Lifecycle(TrailRow {
        no: n,
        at_ms: 0,
        body: Box::default(),
    }));
    store.submit(group);
    Model(model.0, n)
}

#[test]
fn a_power_cut_leaves_each_group_applied_completely_or_not_at_all() {
    for seed in 1..=2 {
        let rig = fresh(seed);
        let acked = Rc::new(Cell::new(0));
        let cuts = Rc::new(RefCell::new(Vec::new()));
        let (seen, count) = (Rc::clone(&cuts), Rc::clone(&acked));
        rig.disk
            .observe(move |_, snapshot| seen.borrow_mut().push((count.get(), snapshot)));
        let mut models = vec![Model::default()];
        for n in 2..26 {
            if n % 6 == seed {
                let store = rig.store.clone();
                let checkpoint = async move {
                    store.checkpoint().await.unwrap();
                };
                let host = &rig.store.inner.host;
                host.spawn(TaskClass::Maintenance, Box::pin(checkpoint));
            }
            let next = step(&rig.store, n, models[acked.get()].clone());
            models.push(rig.run(next));
            rig.run(next_settled(&rig.store));
            acked.set(acked.get() + 1);
        }
        rig.world.run_for(Duration::from_secs(10));
        assert_eq!(observe(&rig), models[acked.get()]);
        let first_segment = rig.store.state().live_in(crate::SegmentId(1));
        assert_eq!(first_segment.hooks, 0, "the oldest hooks were relocated");
        for (acked, snapshot) in cuts.borrow().iter().step_by(3) {
            let modes = snapshot.modes(seed, 1);
            for mode in modes.iter().step_by(modes.len().div_ceil(3)) {
                let found = observe(&reopen(&snapshot.image(mode)).unwrap());
                let mut allowed = models[*acked..].iter().take(2);
                assert!(allowed.any(|model| *model == found), "after {acked} groups");
            }
        }
    }
}

#[test]
fn a_fenced_group_changes_no_row_and_releases_no_hook() {
    let rig = fresh(3);
    let mut model = Model::default();
    for n in 2..14 {
        rig.world.run_for(Duration::from_secs(5));
        let fails = n % 4 == 0;
        if fails {
            rig.fail_next(OpKind::SyncData, Fault::EIO);
        }
        let next = rig.run(step(&rig.store, n, model.clone()));
        let settled = rig.run(next_settled(&rig.store));
        assert_eq!(settled.outcome == Outcome::Fenced, fails);
        if !fails {
            model = next;
        }
        rig.world.run_for(Duration::from_secs(5));
        assert_eq!(observe(&rig), model);
        assert_eq!(observe(&reopen(&as_seen(&rig)).unwrap()), model);
    }
}

#[test]
fn a_row_has_the_documented_layout() {
    let body = b"\x07\0\0\x01\0\0\0kvalue";
    let row = KeyedRow::decode(body).unwrap();
    assert_eq!((row.table, &*row.key), (SETTINGS, &b"k"[..]));
    let mut record = vec![0; row.record_bytes()];
    row.encode(&mut record);
    assert_eq!((record[8], &record[16..]), (19, &body[..]));
    assert!(KeyedRow::decode(b"\x07\0\x01\x01\0\0\0kvalue").is_err());
    assert!(KeyedRow::decode(b"\x07\0\x02\x01\0\0\0k").is_err());
}
