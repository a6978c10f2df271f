//! Pagination of sorted lists.

use utoipa::IntoParams;

use super::Problem;

/// Selects one page of a sorted list. `from` is the sort key, such as a client ID, at which the
/// page starts, inclusive, or the abbreviation of a long one. As a handler's argument, it is read
/// from the query and validated.
#[derive(Debug, Clone, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct PageRequest {
    /// The previous page's `next`
    pub from: Option<String>,
    /// Page size, 1-1000 (default 100)
    #[param(value_type = Option<u32>)]
    pub limit: u32,
}

impl PageRequest {
    pub const DEFAULT_LIMIT: u32 = 100;
    pub const MAX_LIMIT: u32 = 1_000;

    pub fn check_limit(limit: u32) -> Result<u32, Problem> {
        let max = Self::MAX_LIMIT;
        if (1..=max).contains(&limit) {
            return Ok(limit);
        }
        Err(Problem::usage(format!(
            "limit must be between 1 and {max}, got {limit}"
        )))
    }

    /// Truncates `items` to the page and returns the key that starts the next page, if any. The
    /// caller must have fetched one item more than `limit`.
    pub fn truncate<T>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> String) -> Option<String> {
        let next = items.get(self.limit as usize).map(key);
        items.truncate(self.limit as usize);
        next
    }
}
