//! How a driver lends its threads to this crate, which starts none. No result depends on how many
//! there are, or on the order in which they run the tasks.

pub type Task<'a> = Box<dyn FnOnce() + Send + 'a>;

pub trait Workers {
    /// How many tasks can run at once.
    fn count(&self) -> usize;

    /// Returns when all tasks have run. If one panics, so does this.
    fn run(&self, tasks: Vec<Task<'_>>);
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
