//! A reload works in steps whose size does not depend on the number of sinks or waiting hooks.

use ankusa_routing::order::Grouping;

use super::*;

struct Table {
    sink: OneSink,
    is_paused: bool,
    routing: Option<Arc<ankusa_config::routing::RoutingConfig>>,
    built: Cell<u32>,
}

impl SinkTable for Table {
    fn plan(&self, name: &SinkName) -> Option<Plan> {
        self.built.set(self.built.get() + 1);
        Some(Plan {
            paused: self.is_paused,
            ..self.sink.plan(name)?
        })
    }

    fn grouping(&self, _: &SinkName) -> Option<Grouping> {
        let routing = self.routing.clone()?;
        let rules = routing.sequence(b"out", false)?;
        Some(Grouping { routing, rules })
    }
}

fn reload(rig: &Rig, is_paused: bool, is_ordered: bool) -> Rc<Table> {
    let file = b"node: {cores: 1}\nsources: {s: {verify: {type: none}, group_by: body.id, sinks: [{name: out, type: log, ordered: true}]}}";
    let loaded = ankusa_config::load_bytes(file, "a.yml".as_ref(), &Default::default()).unwrap();
    let table = Rc::new(Table {
        sink: OneSink(Rc::clone(&rig.given), Default::default()),
        is_paused,
        routing: loaded
            .config
            .routing_of(b"default", b"s")
            .filter(|_| is_ordered),
        built: Cell::new(0),
    });
    rig.shard.dispatch.set_table(table.clone());
    table
}

fn store(rig: &Rig, sink: SinkNo, hooks: usize) {
    for number in 0..hooks {
        let mut post = post_of(0, 10, sink);
        Rc::get_mut(&mut post).unwrap().id = HookId((number as u128).to_be_bytes());
        assert!(rig.shard.commit.submit(post, rig.host.mono_us()).is_ok());
        if number % 50 == 49 {
            rig.run_ms(200);
        }
    }
}

/// The largest change of `value` in one step of a task, on its way between two values.
fn largest_step(rig: &Rig, [mut last, end]: [u32; 2], value: impl Fn() -> u32) -> u32 {
    let mut largest = 0;
    let has_ended = || {
        largest = value().abs_diff(last).max(largest);
        last = value();
        last == end
    };
    rig.world.run_until(has_ended).unwrap();
    largest
}

#[test]
fn sinks_are_built_in_steps_and_none_delivers_with_old_settings() {
    let rig = rig();
    let sinks = Vec::from_iter(
        (1..1000u32).map(|n| rig.shard.sink_no(b"t", &n.to_be_bytes(), b"out").unwrap()),
    );
    reload(&rig, false, false);
    rig.run_ms(500);
    rig.shard.dispatch.set_paused(sinks[998], true);
    store(&rig, sinks[998], 50);
    rig.shard.dispatch.set_paused(sinks[998], false);
    let table = reload(&rig, true, false);
    assert!(largest_step(&rig, [0, 1000], || table.built.get()) <= 64);
    rig.run_ms(500);
    assert_eq!(rig.given.0.borrow().len(), 0);
    reload(&rig, false, false);
    rig.run_ms(30_000);
    assert_eq!(rig.given.0.borrow().len(), 50);
}

#[test]
fn a_backlog_enters_and_leaves_its_order_in_steps() {
    let rig = rig();
    reload(&rig, true, false);
    rig.run_ms(500);
    store(&rig, rig.sink, 1500);
    let ready = || rig.shard.dispatch.gauges().counts.ready_count;
    reload(&rig, true, true);
    assert!(largest_step(&rig, [1500, 0], ready) <= 256);
    rig.run_ms(500);
    reload(&rig, true, false);
    assert!(largest_step(&rig, [1, 1500], ready) <= 256);
    rig.run_ms(500);
    reload(&rig, false, true);
    rig.run_ms(120_000);
    let given = rig.given.0.borrow();
    assert!(given.len() == 1500 && given.is_sorted(), "{}", given.len());
}
