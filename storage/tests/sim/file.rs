//! Contents of a single file, stored as copy-on-write pages.

use std::{io, sync::Arc};

const PAGE: usize = 4096;

type Page = [u8; PAGE];

/// Pages of a file. A page that was never written is not stored, and reads as zeros.
#[derive(Debug, Clone, Default)]
pub struct Pages {
    pages: Vec<Option<Arc<Page>>>,
    len: u64,
}

impl Pages {
    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn set_len(&mut self, len: u64) {
        self.pages.resize((len as usize).div_ceil(PAGE), None);
        let inside = len as usize % PAGE;
        if len < self.len
            && inside > 0
            && let Some(Some(last)) = self.pages.last_mut()
        {
            Arc::make_mut(last)[inside..].fill(0);
        }
        self.len = len;
    }

    pub fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if offset + out.len() as u64 > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut at = offset as usize;
        let mut out = out;
        while !out.is_empty() {
            let inside = at % PAGE;
            let size = (PAGE - inside).min(out.len());
            let (now, later) = out.split_at_mut(size);
            match &self.pages[at / PAGE] {
                Some(page) => now.copy_from_slice(&page[inside..inside + size]),
                None => now.fill(0),
            }
            out = later;
            at += size;
        }
        Ok(())
    }

    /// Writes `data`, extending the file if necessary.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        let end = offset + data.len() as u64;
        if end > self.len {
            self.set_len(end);
        }
        let mut at = offset as usize;
        let mut data = data;
        while !data.is_empty() {
            let inside = at % PAGE;
            let size = (PAGE - inside).min(data.len());
            let page = self.pages[at / PAGE].get_or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(page)[inside..inside + size].copy_from_slice(&data[..size]);
            data = &data[size..];
            at += size;
        }
    }

    /// Returns the number of stored pages.
    pub fn stored(&self) -> usize {
        self.pages.iter().flatten().count()
    }

    /// Returns how many leading bytes of a write fit when at most `free` new pages can be allocated.
    pub fn fitting(&self, offset: u64, len: usize, free: usize) -> usize {
        let offset = offset as usize;
        let is_hole = |page: &usize| self.pages.get(*page).is_none_or(Option::is_none);
        let mut holes = (offset / PAGE..(offset + len).div_ceil(PAGE)).filter(is_hole);
        holes.nth(free).map_or(len, |page| (page * PAGE).saturating_sub(offset))
    }

    pub fn flip(&mut self, bit: u64) {
        let at = bit as usize / 8;
        let page = self.pages[at / PAGE].get_or_insert_with(|| Arc::new([0; PAGE]));
        Arc::make_mut(page)[at % PAGE] ^= 1 << (bit % 8);
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len as usize];
        self.read(0, &mut bytes).expect("the buffer matches the file length");
        bytes
    }

    /// Returns true if the page contains any nonzero byte.
    pub fn is_written(&self, page: usize) -> bool {
        self.pages.get(page).is_some_and(|page| page.as_ref().is_some_and(|page| page.iter().any(|byte| *byte != 0)))
    }
}
