//! A table whose entries keep their index. Free indexes are reused.
//!
//! Each table belongs to the server of one core.

pub(super) struct Table<T> {
    entries: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Table {
            entries: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Table<T> {
    pub(super) fn insert(&mut self, value: T) -> usize {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            self.entries.len() - 1
        });
        self.entries[index] = Some(value);
        index
    }

    pub(super) fn remove(&mut self, index: usize) {
        self.entries[index] = None;
        self.free.push(index);
    }

    pub(super) fn get(&self, index: usize) -> &T {
        match &self.entries[index] {
            Some(value) => value,
            None => unreachable!("an index is not used after its removal"),
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().flatten()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &T)> {
        let entries = self.entries.iter().enumerate();
        entries.filter_map(|(index, entry)| Some((index, entry.as_ref()?)))
    }
}
