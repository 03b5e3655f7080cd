//! Corrupts a flushed sector and opens the store. The store must refuse to open, or list every hook that it
//! has on an intact disk. It may fail to read a hook, but must not return altered content.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ankusa_wal::disk::sim::{CrashMode, SimDisk, SimDiskConfig, SimImage};
use ankusa_wal::sim::{SimRng, SimWorld};
use ankusa_wal::{Host, Store};

use super::book::{Hex, Id, Kind};
use super::medium;
use super::node::SHARDS;
use super::run::Run;

/// Sectors damaged in each run, one at a time.
const SECTORS: u64 = 4;
const SECTOR_BYTES: usize = 512;
/// The idle time before corrupting. A corrupt group looks like a torn tail until a later write marks it as
/// durable. An idle store marks its last group well within this time.
const CLAIMED: Duration = Duration::from_secs(1);

/// Hook contents by id. `None` means that the store reported a read error.
type Hooks = BTreeMap<Id, Option<Vec<u8>>>;

impl Run {
    /// Corrupts copies of one shard's flushed content. The run's own disks are unchanged.
    pub(super) fn damage(&mut self) {
        self.world.run_for(CLAIMED);
        let mut rng = SimRng::stream(self.plan.seed, 23);
        let shard = rng.below(SHARDS as u64) as usize;
        let sound = self.disks[shard].snapshot().image(&CrashMode::NOTHING);
        let hooks = match self.opened(shard, &sound) {
            Ok(hooks) => hooks,
            Err(error) => return self.book.broken(Kind::Refused, error),
        };
        for _ in 0..SECTORS {
            let Some((file, at)) = place(&sound, &hooks, &mut rng) else {
                return;
            };
            let mut image = sound.clone();
            for pos in at..at + SECTOR_BYTES {
                image.flip(&file, pos as u64, 0xFF);
            }
            self.tally.damaged += 1;
            let Ok(left) = self.opened(shard, &image) else {
                self.tally.damage_refused += 1;
                continue;
            };
            for (id, content) in &hooks {
                let kind = match left.get(id) {
                    None => Kind::Missing,
                    Some(Some(now)) if content.as_ref() != Some(now) => Kind::Altered,
                    Some(_) => continue,
                };
                let text = format!("{} after damage of {file} at {at}, shard {shard}", Hex(id));
                self.book.broken(kind, text);
            }
        }
    }

    /// Opens a store on `image` and reads all its hooks, or returns why it does not open.
    fn opened(&self, shard: usize, image: &SimImage) -> Result<Hooks, String> {
        let world = SimWorld::new(self.plan.seed);
        let disk = SimDisk::with_image(&world, SimDiskConfig::new(self.plan.seed), image);
        let host = world.host() as Rc<dyn Host>;
        let opened = world.block_on(Store::open(disk, host, self.shape.store(shard)));
        let hooks = match opened {
            Ok(Ok((store, _))) => {
                let places: Vec<_> = {
                    let state = store.state();
                    let hooks = state.hooks().filter_map(|slot| state.hook(slot));
                    hooks.map(|hook| (hook.id.0, hook.seq)).collect()
                };
                let read = places.into_iter().map(|(id, seq)| {
                    let read = world.block_on(store.read(seq)).ok().and_then(Result::ok);
                    (id, read.map(|envelope| envelope.to_vec()))
                });
                Ok(read.collect())
            }
            Ok(Err(error)) => Err(format!("shard {shard}: {error}")),
            Err(stuck) => Err(format!("shard {shard}: {stuck}")),
        };
        world.crash();
        hooks
    }
}

/// Picks a sector that holds a hook's id, or any nonzero sector. Returns its file and byte offset.
fn place(image: &SimImage, hooks: &Hooks, rng: &mut SimRng) -> Option<(String, usize)> {
    let mut names = image.names();
    let wanted = hooks
        .keys()
        .nth(rng.below(hooks.len().max(1) as u64) as usize);
    if let Some(id) = wanted.filter(|_| rng.coin()) {
        return names.into_iter().find_map(|name| {
            let at = medium::find(&image.read(&name)?, id)?;
            Some((name, at / SECTOR_BYTES * SECTOR_BYTES))
        });
    }
    while !names.is_empty() {
        let name = names.swap_remove(rng.below(names.len() as u64) as usize);
        let content = image.read(&name)?;
        let sectors = content.as_chunks::<SECTOR_BYTES>().0.iter().enumerate();
        let used = sectors.filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
        let used: Vec<usize> = used.map(|(number, _)| number * SECTOR_BYTES).collect();
        if !used.is_empty() {
            return Some((name, used[rng.below(used.len() as u64) as usize]));
        }
    }
    None
}
