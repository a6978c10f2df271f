//! A copy-on-write B+ tree of pages. No operation takes time in proportion to its size, and no
//! result depends on how its rows are divided among the pages.

use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, iter, mem, slice};

use smallvec::SmallVec;

use super::page::{Page, PageCursor};
use super::separators::{MAX_CHILDREN, Separators};

/// Keeps a branch with very long keys cheap to copy.
const MAX_SEPARATOR_BYTES: usize = 16 * 1024;
/// A branch with fewer children is not split, however long its keys are.
const MIN_CHILDREN_TO_SPLIT: usize = 8;

/// A clone takes constant time, and is unaffected by later writes.
#[derive(Clone, Default)]
pub(crate) struct PackedMap {
    root: Arc<Branch>,
}

/// `children[i]` holds the keys from `separators[i - 1]` up to, but excluding, `separators[i]`. There
/// is at least one child, and all pages are equally deep. Only an empty map has an empty page.
#[derive(Clone)]
struct Branch {
    separators: Separators,
    children: Vec<Node>,
}

#[derive(Clone)]
enum Node {
    Page(Page),
    Branch(Arc<Branch>),
}

/// Reads the rows of a map in key order.
pub(crate) struct Cursor<'a> {
    map: &'a PackedMap,
    /// For each level of the tree, the children that have not been visited.
    unvisited: SmallVec<slice::Iter<'a, Node>, 8>,
    page: PageCursor<'a>,
}

/// The encoded pages of a map, in key order. Each page is released once it has been yielded, so that
/// later writes to the original map need not copy it.
pub(crate) struct Pages {
    /// The next node is last.
    unvisited: Vec<Node>,
}

/// A page whose encoding has been checked.
pub(crate) struct ParsedPage(Page);

impl ParsedPage {
    /// Returns `None` if the page is malformed, or if `check_row` rejects one of its rows.
    pub(crate) fn new(
        bytes: &[u8],
        check_row: impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> Option<Self> {
        Page::parse(bytes, check_row).map(Self)
    }
}

impl PackedMap {
    /// Keys in ascending order, which divide the rows into parts of roughly equal size. There are
    /// at least `count`, unless the map has too few pages.
    pub(crate) fn dividers(&self, count: usize) -> Vec<&[u8]> {
        let mut dividers = Vec::new();
        let mut level = vec![&*self.root];
        while dividers.len() < count && !level.is_empty() {
            dividers.extend(level.iter().flat_map(|branch| branch.separators.iter()));
            let children = level.iter().flat_map(|branch| &branch.children);
            let branches = children.filter_map(|child| match child {
                Node::Branch(branch) => Some(&**branch),
                Node::Page(_) => None,
            });
            level = branches.collect();
        }
        dividers.sort_unstable();
        dividers
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let mut branch = &*self.root;
        loop {
            match &branch.children[branch.separators.rank(key)] {
                Node::Branch(child) => branch = child,
                Node::Page(page) => return page.value_at(&page.search(key)),
            }
        }
    }

    /// Starts at the first row whose key is at least `key`.
    pub(crate) fn seek(&self, key: &[u8]) -> Cursor<'_> {
        let mut unvisited = SmallVec::new();
        let mut branch = &*self.root;
        loop {
            let index = branch.separators.rank(key);
            unvisited.push(branch.children[index + 1..].iter());
            match &branch.children[index] {
                Node::Branch(child) => branch = child,
                Node::Page(page) => {
                    let page = page.seek(key);
                    return Cursor {
                        map: self,
                        unvisited,
                        page,
                    };
                }
            }
        }
    }

    /// Converts the rows from the key `from` on, until `convert` returns `None`.
    pub(crate) fn scan<'a, T, F>(
        &'a self,
        from: &[u8],
        mut convert: F,
    ) -> impl Iterator<Item = T> + use<'a, T, F>
    where
        F: FnMut(&[u8], &'a [u8]) -> Option<T>,
    {
        let mut cursor = self.seek(from);
        let rows = iter::from_fn(move || {
            let (key, value) = cursor.next_row()?;
            convert(key, value)
        });
        rows.fuse()
    }

    /// Replaces the value of `key` with what `update` makes of it. `None` stands for no row.
    pub(crate) fn update<V: Deref<Target = [u8]>>(
        &mut self,
        key: &[u8],
        update: impl FnOnce(Option<&[u8]>) -> Option<V>,
    ) {
        Arc::make_mut(&mut self.root).edit_page(key, |page| {
            let position = page.search(key);
            let old = page.value_at(&position);
            let existed = old.is_some();
            let old_len = old.map_or(0, <[u8]>::len);
            let new = update(old);
            match &new {
                Some(value) => page.put(&position, key, value),
                None if existed => page.remove(&position, key),
                None => {}
            }
            new.is_none_or(|value| value.len() < old_len)
        });
        self.adjust_height();
    }

    fn adjust_height(&mut self) {
        while self.root.is_overfull() {
            let child = Node::Branch(mem::take(&mut self.root));
            let mut root = Branch::with_child(child);
            root.split_if_overfull(0);
            self.root = Arc::new(root);
        }
        while let [Node::Branch(only)] = self.root.children.as_slice() {
            self.root = Arc::clone(only);
        }
    }

    pub(crate) fn pages(&self) -> Pages {
        Pages {
            unvisited: vec![Node::Branch(Arc::clone(&self.root))],
        }
    }

    /// Appends one of another map's [`Self::pages`]. Returns `None` if the page is malformed or out
    /// of order, or if `check_row` rejects one of its rows.
    pub(crate) fn append_page(
        &mut self,
        bytes: &[u8],
        check_row: impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> Option<()> {
        self.append_parsed(ParsedPage::new(bytes, check_row)?)
    }

    /// Returns `None` if the page is out of order.
    pub(crate) fn append_parsed(&mut self, page: ParsedPage) -> Option<()> {
        Arc::make_mut(&mut self.root).append_page(page.0)?;
        self.adjust_height();
        Some(())
    }

    /// Asserts that the pages are well-formed and in order, and that a search finds each.
    pub(crate) fn validate(&self) {
        let mut copy = Self::default();
        for page in self.pages() {
            let is_found = |key: &[u8], _: &[u8]| self.get(key).map(drop);
            assert_eq!(copy.append_page(&page, is_found), Some(()));
        }
    }
}

impl Branch {
    fn with_child(child: Node) -> Self {
        Self {
            separators: Separators::default(),
            children: vec![child],
        }
    }

    /// Calls `edit` with the page for `key`, and restores the invariants below this branch. `edit`
    /// returns false if the page may have grown, and so does this method.
    fn edit_page(&mut self, key: &[u8], edit: impl FnOnce(&mut Page) -> bool) -> bool {
        let index = self.child_to_edit(key);
        let has_shrunk = match &mut self.children[index] {
            Node::Page(page) => edit(page),
            Node::Branch(child) => Arc::make_mut(child).edit_page(key, edit),
        };
        if has_shrunk {
            self.merge_if_sparse(index);
        } else {
            self.split_if_overfull(index);
        }
        has_shrunk
    }

    /// The index of the child for `key`. The neighbour of an oversized row gets a page of its own,
    /// so that a small write never copies a large value.
    fn child_to_edit(&mut self, key: &[u8]) -> usize {
        let index = self.separators.rank(key);
        if let Node::Page(page) = &self.children[index]
            && page.is_oversized()
            && let Some(other) = page.first_key().filter(|other| *other != key)
        {
            let new_index = index + usize::from(key > other);
            // The new page gets all keys on its side of the row.
            let successor: &[u8] = if key > other { &[0] } else { &[] };
            self.separators.insert(index, &[other, successor].concat());
            self.children.insert(new_index, Node::Page(Page::default()));
            return new_index;
        }
        index
    }

    fn append_page(&mut self, page: Page) -> Option<()> {
        let last = self.children.len() - 1;
        match &mut self.children[last] {
            Node::Branch(child) => {
                Arc::make_mut(child).append_page(page)?;
                self.split_if_overfull(last);
            }
            Node::Page(previous) if previous.rows() == 0 => *previous = page,
            Node::Page(previous) => {
                let separator = previous.separator_before(page.first_key()?)?;
                self.separators.insert(last, separator);
                self.children.push(Node::Page(page));
            }
        }
        Some(())
    }

    fn split_if_overfull(&mut self, index: usize) {
        let (separator, upper) = match &mut self.children[index] {
            Node::Page(page) if page.is_overfull() => {
                let (separator, upper) = page.split();
                (separator, Node::Page(upper))
            }
            Node::Branch(branch) if branch.is_overfull() => {
                let (separator, upper) = Arc::make_mut(branch).split();
                (separator, Node::Branch(Arc::new(upper)))
            }
            _ => return,
        };
        self.separators.insert(index, &separator);
        self.children.insert(index + 1, upper);
        // A half with large rows may still be too large.
        self.split_if_overfull(index + 1);
        self.split_if_overfull(index);
    }

    fn merge_if_sparse(&mut self, index: usize) {
        if self.children.len() == 1 {
            return;
        }
        let lower = index.saturating_sub(1);
        if self.children[index].is_empty() {
            self.children.remove(index);
            self.separators.remove(lower);
            return;
        }
        match &mut self.children[lower..=lower + 1] {
            [Node::Page(page), Node::Page(upper)] if page.fits_with(upper) => page.merge(upper),
            [Node::Branch(branch), Node::Branch(upper)] if branch.fits_with(upper) => {
                Arc::make_mut(branch).merge(self.separators.get(lower), upper);
            }
            _ => return,
        }
        self.children.remove(lower + 1);
        self.separators.remove(lower);
    }

    const fn is_overfull(&self) -> bool {
        let has_long_keys = self.separators.byte_len() > MAX_SEPARATOR_BYTES;
        let children = self.children.len();
        children > MAX_CHILDREN || has_long_keys && children >= MIN_CHILDREN_TO_SPLIT
    }

    const fn fits_with(&self, other: &Self) -> bool {
        self.children.len() + other.children.len() <= MAX_CHILDREN / 2
            && self.separators.byte_len() + other.separators.byte_len() <= MAX_SEPARATOR_BYTES / 2
    }

    fn split(&mut self) -> (Vec<u8>, Self) {
        let middle = self.children.len() / 2;
        let upper = Self {
            separators: self.separators.iter().skip(middle).collect(),
            children: self.children.split_off(middle),
        };
        let separator = self.separators.get(middle - 1).to_vec();
        self.separators = self.separators.iter().take(middle - 1).collect();
        self.children.shrink_to_fit();
        (separator, upper)
    }

    fn merge(&mut self, separator: &[u8], upper: &Self) {
        let lower_keys = self.separators.iter().chain([separator]);
        self.separators = lower_keys.chain(upper.separators.iter()).collect();
        self.children.extend_from_slice(&upper.children);
    }
}

impl Node {
    fn is_empty(&self) -> bool {
        match self {
            Self::Page(page) => page.rows() == 0,
            Self::Branch(branch) => matches!(&branch.children[..], [only] if only.is_empty()),
        }
    }
}

impl<'a> Cursor<'a> {
    /// Like [`PackedMap::seek`], but faster if `key` is a little ahead of the cursor.
    pub(crate) fn seek(&mut self, key: &[u8]) {
        if !self.page.skip_to(key) {
            *self = self.map.seek(key);
        }
    }

    /// The next key and its value.
    pub(crate) fn next_row(&mut self) -> Option<(&[u8], &'a [u8])> {
        self.move_to_next_row()?;
        self.page.next_row()
    }

    /// The next key, as a number of leading bytes of the key last read or sought, and the rest.
    pub(crate) fn peek(&mut self) -> Option<(usize, &'a [u8])> {
        self.move_to_next_row()?;
        self.page.peek()
    }

    /// If the next key starts with `prefix`, returns the byte after that, unless the key ends there.
    /// Unlike `next_row`, this does not copy the key, which may be an unrelated and very long one.
    pub(crate) fn peek_after(&mut self, prefix: &[u8]) -> Option<Option<u8>> {
        self.move_to_next_row()?;
        self.page.peek_after(prefix)
    }

    fn move_to_next_row(&mut self) -> Option<()> {
        while self.page.is_at_end() {
            match self.unvisited.last_mut()?.next() {
                Some(Node::Page(page)) => self.page.move_to(page),
                Some(Node::Branch(branch)) => self.unvisited.push(branch.children.iter()),
                None => _ = self.unvisited.pop(),
            }
        }
        Some(())
    }
}

impl Iterator for Pages {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            match self.unvisited.pop()? {
                Node::Page(page) if page.rows() == 0 => {}
                Node::Page(page) => return Some(page.bytes().to_vec()),
                Node::Branch(branch) => {
                    let children = branch.children.iter().rev();
                    self.unvisited.extend(children.cloned());
                }
            }
        }
    }
}

impl Default for Branch {
    fn default() -> Self {
        Self::with_child(Node::Page(Page::default()))
    }
}

impl fmt::Debug for PackedMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PackedMap")
    }
}
