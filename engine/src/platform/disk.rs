//! The disk of a running node's shards. In unit tests it is the disk of the fleet simulation, because
//! a core has no type parameter for it.

#[cfg(test)]
pub(crate) use crate::simulation::disk::{SimulatedDisk as NodeDisk, has_volatile_cache, open};

#[cfg(not(test))]
pub(crate) type NodeDisk = ankusa_wal::disk::glommio::GlommioDisk;

/// Opens the directory of a shard. Blocking.
#[cfg(not(test))]
pub(crate) fn open(
    _host: &std::rc::Rc<super::runtime::CoreHost>,
    dir: &std::path::Path,
) -> std::io::Result<NodeDisk> {
    NodeDisk::open(dir)
}

#[cfg(not(test))]
pub(crate) fn has_volatile_cache(_store: &ankusa_wal::data_dir::StoreFacts) -> bool {
    ankusa_wal::disk::flush::has_volatile_cache()
}
