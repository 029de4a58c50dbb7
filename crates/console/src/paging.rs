//! Divides long lists into pages.

use std::ops::Range;

use highwater_types::units::format_thousands;
use maud::{Html, html};

use crate::params::Params;

/// The number of rows on a page.
pub const ROWS: usize = 100;

/// A page of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Paging {
    total: usize,
    /// The number of the page, counted from 0.
    page: usize,
}

impl Paging {
    /// `page` is the number in the address, counted from 1. Any other text stands for the first page, and a number that
    /// is too high for the last one.
    pub fn new(total: usize, page: &str) -> Self {
        let last = total.saturating_sub(1) / ROWS;
        Self { total, page: page.parse::<usize>().unwrap_or(1).saturating_sub(1).min(last) }
    }

    /// Returns the rows that are on the page.
    pub fn rows(self) -> Range<usize> {
        let first = self.page * ROWS;
        first..self.total.min(first + ROWS)
    }

    /// Returns links to the previous and the next page. Returns nothing if the list fits on one page.
    pub fn links(self, path: &str, params: &Params) -> Html {
        let rows = self.rows();
        let link = |page: usize| params.link(path, &[("page", &page.to_string())]);
        html! {
            @if self.total > ROWS {
                nav.pages aria-label="Pagination" {
                    @if self.page > 0 { a rel="prev" href=(link(self.page)) { "Previous" } } @else { span {} }
                    span {
                        (format_thousands(rows.start as u64 + 1)) " to " (format_thousands(rows.end as u64))
                        " of " (format_thousands(self.total as u64))
                    }
                    @if rows.end < self.total { a rel="next" href=(link(self.page + 2)) { "Next" } } @else { span {} }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_on_exactly_one_page() {
        for total in [0, 1, ROWS, ROWS + 1, 3 * ROWS - 1] {
            let pages = total.div_ceil(ROWS).max(1);
            let rows: Vec<usize> = (1..=pages).flat_map(|page| Paging::new(total, &page.to_string()).rows()).collect();
            assert_eq!(rows, (0..total).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_page_that_does_not_exist_is_the_nearest_one() {
        let rows = |page| Paging::new(250, page).rows();
        assert_eq!(rows("99999999999999999999"), 0..100, "this is no number");
        assert_eq!(rows("7"), 200..250);
        assert_eq!([rows("0"), rows(""), rows("-1"), rows("x")], [0..100, 0..100, 0..100, 0..100]);
    }

    #[test]
    fn links_lead_to_the_neighbours_and_keep_the_filter() {
        let params = Params::parse(b"filter=a&page=2");
        let links = Paging::new(250, "2").links("/topics", &params).into_string();
        assert!(links.contains("href=\"/topics?filter=a&amp;page=1\""), "{links}");
        assert!(
            links.contains("href=\"/topics?filter=a&amp;page=3\"") && links.contains("101 to 200 of 250"),
            "{links}"
        );
        assert_eq!(Paging::new(100, "1").links("/topics", &params).into_string(), "");
    }
}
