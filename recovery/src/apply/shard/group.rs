//! Builds one group from a batch: looks up each record, decides its action, and writes as many as
//! fit.
//!
//! There is no yield between the lookup and the write. Runs on a shard core and offline.

use std::borrow::Cow;
use std::rc::Rc;

use ankusa_intake::Replayed;
use ankusa_wal::format::envelope;
use ankusa_wal::format::record::{hook_len, record_len};
use ankusa_wal::{
    DedupeRow, Disk, GroupBuilder, HookExtra, KeyedRow, Record, Resequenced, Seq, TableId, planted,
};

use super::extra_records::ends_at_s;
use super::{AFTER_BYTES, Cells, Inner, Part, next_offset};
use crate::apply::lookup::{self, Read, count, place};
use crate::apply::routes::Route;
use crate::apply::{Batch, Place, Readable, Row, decide, lower};
use crate::port::PortError;

/// Building a group does not yield, so a group ends once filters have taken this long.
const FILTER_MS_MAX: u64 = 5;

/// Why a record could not be added to the group.
enum Stop {
    Full,
    Error(PortError),
}

impl<D: Disk> Inner<D> {
    /// Builds one group: first the `follow` records, then as much of the batch as fits, starting at
    /// index `from`.
    pub(super) fn encode(
        &self,
        batch: &Batch,
        from: usize,
        follow: Vec<Record>,
        group: &mut GroupBuilder<D>,
    ) -> Part {
        let mut cells = self.cells.borrow_mut();
        let cells = &mut *cells;
        let mut part = Part {
            end: from,
            follow,
            ..Part::default()
        };
        if cells.turn != batch.turn {
            return part;
        }
        part.in_turn = true;
        if !self.settings.give_up {
            cells.hold = lower(cells.hold, batch.hold);
        }
        cells.in_group.clear();
        cells.marks_in_group.clear();
        let mut is_empty = !put(&mut part.follow, group);
        while let (Some(record), true) = (batch.records.get(part.end), part.follow.is_empty()) {
            match self.apply_record(cells, group, record, is_empty, &mut part) {
                Ok(wrote) => {
                    is_empty &= !wrote;
                    part.end += 1;
                }
                Err(Stop::Full) => break,
                Err(Stop::Error(error)) => {
                    part.error = Some(error);
                    break;
                }
            }
        }
        let is_read = part.end == batch.records.len() && part.follow.is_empty();
        let has_offset = self.put_offset(cells, batch, &part, is_read, group);
        part.is_whole = is_read && has_offset;
        if part.is_whole {
            cells.turn += 1;
            cells.wake();
        }
        part
    }

    /// Adds the offset that holds once this group is durable. Returns false if a later group must
    /// write it.
    fn put_offset(
        &self,
        cells: &Cells,
        batch: &Batch,
        part: &Part,
        is_read: bool,
        group: &mut GroupBuilder<D>,
    ) -> bool {
        if batch.below.is_none() {
            return true;
        }
        let below = match is_read {
            true => batch.below,
            // The offset covers only the records that have been applied.
            false => batch.records[..part.end].last().map(|r| r.position + 1),
        };
        if below.is_none() || !part.follow.is_empty() {
            return false;
        }
        let offset = next_offset(&self.groups.store().state(), below, cells.hold, false);
        let record = Record::Offset(offset);
        let has_room = group.fits(record_len(&record));
        if has_room {
            group.record(record);
        }
        has_room
    }

    /// Applies one record. Returns true if it wrote anything.
    fn apply_record(
        &self,
        cells: &mut Cells,
        group: &mut GroupBuilder<D>,
        record: &Replayed,
        is_empty: bool,
        part: &mut Part,
    ) -> Result<bool, Stop> {
        let read = match lookup::read(record) {
            Ok(read) => read,
            Err((readable, what)) => {
                self.name_rejected(cells, record, what);
                let (row, _) = decide(readable, Place::Nothing, false, true);
                if row == Row::Hold && !self.settings.give_up {
                    cells.hold = lower(cells.hold, Some(record.position));
                }
                part.counts.records += 1;
                count(&mut part.counts, row, record.position);
                return Ok(false);
            }
        };
        let (place, mark) = self.place(cells, &read, record.shard);
        let route = match place {
            Place::SameHook | Place::FinishedHere => None,
            _ => Some(self.route(cells, &read).map_err(Stop::Error)?),
        };
        let known = read.quarantine.is_some() || route.as_ref().is_none_or(|route| route.is_known);
        let (row, _) = decide(Readable::Whole, place, mark.is_some(), known);
        let wrote = match route {
            Some(route) if row != Row::Present => {
                self.write_hook(cells, group, record, &read, row, &route, is_empty, part)?;
                true
            }
            _ if read.quarantine.is_some() => false,
            _ => {
                // The log has a resequenced hook under its old seq, so the new seq needs no
                // republish.
                cells.seen.insert(mark.unwrap_or(read.seq));
                false
            }
        };
        let is_under_its_seq =
            place == Place::SameHook || matches!(row, Row::Apply | Row::Unroutable | Row::Restore);
        let needs_id_mark = is_under_its_seq
            && read.writer.is_none()
            && !read.is_proved(&self.groups.store().state());
        if needs_id_mark {
            part.follow.push(Record::Resequenced(read.id_mark()));
            put(&mut part.follow, group);
        }
        cells.seq_max = cells.seq_max.max(read.seq);
        cells.record_recovered(&self.settings.lost, read.seq, wrote);
        part.counts.records += 1;
        part.counts.incarnation = part.counts.incarnation.max(record.incarnation);
        count(&mut part.counts, row, record.position);
        Ok(wrote || needs_id_mark)
    }

    /// What the shard or this group has at the record's seq, and the hook's new seq if it was
    /// resequenced.
    fn place(&self, cells: &Cells, read: &Read<'_>, shard: u16) -> (Place, Option<Seq>) {
        let state = self.groups.store().state();
        let is_it = |mark: &&Resequenced| mark.old == read.seq && mark.id == read.id;
        let mark = cells.marks_in_group.iter().find(is_it).map(|mark| mark.new);
        let mark = mark.or_else(|| read.resequenced(&state));
        let place = match cells.in_group.get(&read.seq) {
            Some(id) if *id == read.id => Place::SameHook,
            Some(_) => Place::OtherHook,
            None => {
                let is_damaged = !self.settings.damaged.is_empty()
                    && self.settings.damaged.binary_search(&read.seq).is_ok()
                    && !cells.restored.contains(read.seq);
                place(&state, read, is_damaged)
            }
        };
        let predates_writer_ids = || {
            shard == self.settings.shard.0
                && read.writer.or(state.meta().writer_of(read.seq)).is_none()
        };
        let place = match place {
            // The seq may belong to a hook that this shard is still committing.
            Place::Nothing if cells.is_serving => Place::OtherHook,
            // This process republished an old hook and has delivered it since.
            Place::FinishedElsewhere if cells.is_serving && predates_writer_ids() => {
                Place::FinishedHere
            }
            place => place,
        };
        (place, mark)
    }

    fn route(&self, cells: &mut Cells, read: &Read<'_>) -> Result<Rc<Route>, PortError> {
        let of = (read.envelope.tenant, read.envelope.source);
        if let Some(route) = cells.routes.known(of.0, of.1) {
            return Ok(route);
        }
        let mut state = self.groups.store().state_mut();
        let sink = self.settings.unroutable_sink;
        let route = cells.routes.add(&mut state, &*self.sources, of, sink);
        route.map_err(|_| PortError::NamesFull(self.settings.shard))
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "one record, looked up, on its way into one group"
    )]
    fn write_hook(
        &self,
        cells: &mut Cells,
        group: &mut GroupBuilder<D>,
        record: &Replayed,
        read: &Read<'_>,
        row: Row,
        route: &Route,
        is_empty: bool,
        part: &mut Part,
    ) -> Result<(), Stop> {
        if part.filter_ms > FILTER_MS_MAX && !is_empty {
            return Err(Stop::Full);
        }
        let (value, wanted) = (&record.value[..], record.sinks.names());
        // An erased hook is stored without work, so that it keeps its seq and its dedupe key.
        let is_erased = self.sources.is_erased(read.id);
        // IMPORTANT: a quarantined request has failed verification, so it gets no sinks and is not archived.
        let has_work = !is_erased && read.quarantine.is_none();
        let mut sinks = match has_work {
            true => route.sinks_of(&read.envelope, &*self.sources, &mut part.filter_ms),
            false => Cow::Borrowed(&[][..]),
        };
        if route.is_known && has_work && !planted!(ReplayIgnoresWantedSinks) {
            for name in wanted {
                let mut state = self.groups.store().state_mut();
                let sink = cells.routes.number(&mut state, route, name);
                let sink =
                    sink.map_err(|_| Stop::Error(PortError::NamesFull(self.settings.shard)))?;
                if !sinks.contains(&sink) {
                    sinks.to_mut().push(sink);
                }
            }
        }
        let hash = self.live_key(read);
        let extra = HookExtra {
            sinks: &sinks,
            dedupe_hash: hash,
            archive: route.archive && has_work,
            // The log already has the hook, so it need not be kept until the watermark passes it.
            log: false,
        };
        let index_row = index_row(cells, read, row, is_erased);
        let index_bytes = index_row.as_ref().map_or(0, KeyedRow::record_bytes);
        let len = hook_len(&extra, value.len()) + index_bytes;
        let max = self.groups.store().record_bytes_max();
        if len > max {
            return Err(Stop::Error(PortError::TooLarge {
                shard: self.settings.shard,
                position: record.position,
                bytes: len,
                max,
            }));
        }
        let has_names = !cells.routes.names_due.is_empty();
        if has_names {
            put(&mut cells.routes.names_due, group);
        }
        // A large hook may fill an empty group. Its accompanying records then go into the next.
        let fits = match is_empty && !has_names {
            true => group.fits(len),
            false => group.fits(len + AFTER_BYTES),
        };
        // The row in the index must be in the hook's group, even if the hook has reached a limit of that group.
        if !fits || !cells.routes.names_due.is_empty() || !group.reserve(len) {
            return Err(Stop::Full);
        }
        let is_collision = matches!(row, Row::Resequence | Row::ResequenceUnroutable);
        let mut add = |seq, envelope: &[u8]| match read.quarantine.is_some() && row != Row::Restore
        {
            true => group.quarantined_hook(seq, envelope),
            false => group.hook_again(seq, envelope, &extra),
        };
        let seq = if is_collision {
            let new = self.groups.store().next_seq();
            cells.scratch.clear();
            cells.scratch.extend_from_slice(value);
            envelope::assign(&mut cells.scratch, new, self.groups.store().writer_id());
            add(new, &cells.scratch);
            let mark = Resequenced {
                old: read.seq,
                id: read.id,
                new,
            };
            self.name_collision(cells, &mark);
            cells.marks_in_group.push(mark);
            part.follow.push(Record::Resequenced(mark));
            new
        } else {
            add(read.seq, value);
            read.seq
        };
        if let Some(index_row) = index_row {
            cells.quarantined.insert(read.id);
            group.row(index_row);
        }
        if !route.is_known {
            part.follow.extend(self.dead_rows(seq, &sinks));
        }
        if row == Row::Restore {
            cells.restored.insert(seq);
        } else if let Some(hash) = hash {
            part.rows.push(DedupeRow {
                hash,
                id: read.id,
                seq,
                expires_at_s: ends_at_s(read),
            });
        }
        cells.in_group.insert(seq, read.id);
        cells.subjects.remember(seq, &read.envelope);
        cells.seen.insert(seq);
        part.follow.extend(self.adopt_incarnation(cells, record));
        put(&mut part.follow, group);
        Ok(())
    }
}

/// The change to the index of the quarantine that goes with a hook.
fn index_row(cells: &Cells, read: &Read<'_>, row: Row, is_erased: bool) -> Option<KeyedRow> {
    let value = match read.quarantine {
        _ if row == Row::Restore => return None,
        Some(entry) => (!is_erased).then(|| entry.into()),
        // This is a release. The store ends the quarantined copy by itself only if that is durable already.
        None if cells.quarantined.contains(&read.id) => None,
        None => return None,
    };
    Some(KeyedRow {
        table: TableId::QUARANTINE,
        key: read.id.0.into(),
        value,
    })
}

/// Moves records into the group in order, as long as they fit. Returns true if it moved any.
fn put<D: Disk>(records: &mut Vec<Record>, group: &mut GroupBuilder<D>) -> bool {
    let mut wrote = 0;
    for record in records.iter() {
        if !group.fits(record_len(record)) {
            break;
        }
        group.record(record.clone());
        wrote += 1;
    }
    records.drain(..wrote);
    wrote > 0
}
