//! How a driver lends its threads to this crate, which starts none. No result depends on how many
//! there are, or on the order in which they run the tasks.

pub type Task<'a> = Box<dyn FnOnce() + Send + 'a>;

pub trait Workers {
    /// How many tasks can run at once.
    fn count(&self) -> usize;

    /// Returns when all tasks have run. If one panics, so does this.
    fn run(&self, tasks: Vec<Task<'_>>);
}

/// Two stages of work that can overlap.
pub trait Pipeline {
    /// `consume` gets each item that `produce` sends, in order. Returns when both have finished. If
    /// one panics, so does this.
    fn overlap<T: Send>(
        &self,
        produce: impl FnOnce(&mut dyn FnMut(T)),
        consume: impl FnMut(T) + Send,
    );
}

/// Runs every task on the calling thread.
#[derive(Clone, Copy, Debug)]
pub struct Inline;

impl Workers for Inline {
    fn count(&self) -> usize {
        1
    }

    fn run(&self, tasks: Vec<Task<'_>>) {
        tasks.into_iter().for_each(|task| task());
    }
}

impl Pipeline for Inline {
    fn overlap<T: Send>(
        &self,
        produce: impl FnOnce(&mut dyn FnMut(T)),
        mut consume: impl FnMut(T) + Send,
    ) {
        produce(&mut consume);
    }
}

/// Converts each item in a task of its own. The results are in the order of the items.
pub(crate) fn map<T: Send, R: Send>(
    workers: &dyn Workers,
    items: impl IntoIterator<Item = T>,
    convert: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let items: Vec<T> = items.into_iter().collect();
    let mut results: Vec<Option<R>> = items.iter().map(|_| None).collect();
    let convert = &convert;
    let mut tasks: Vec<Task<'_>> = Vec::new();
    for (item, result) in items.into_iter().zip(&mut results) {
        tasks.push(Box::new(move || *result = Some(convert(item))));
    }
    workers.run(tasks);
    assert!(results.iter().all(Option::is_some), "a task has not run");
    results.into_iter().flatten().collect()
}
