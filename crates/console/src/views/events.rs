//! The list of events, the newest first.

use highwater_types::{TimestampMs, utc};
use maud::{Html, html};

use super::parts::rich_text;
use crate::paging::{Paging, ROWS};
use crate::params::Params;

/// An event in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventRow {
    pub at: TimestampMs,
    pub text: String,
}

/// The page with `events`, which are the newest first. `asked`: the time at which the viewer wants to look. The part of
/// the list with this time is shown, unless the viewer has chosen another part.
pub fn list(events: &[EventRow], asked: Option<TimestampMs>, params: &Params) -> Html {
    // The line of the asked time comes before the first event that is not younger.
    let place = asked.map(|asked| events.iter().position(|event| event.at <= asked).unwrap_or(events.len()));
    let page = match (params.get("page"), place) {
        ("", Some(place)) => (place / ROWS + 1).to_string(),
        (page, _) => page.to_owned(),
    };
    let paging = Paging::new(events.len(), &page);
    let rows = paging.rows();
    let is_here = |place: &usize| rows.contains(place) || (*place == events.len() && rows.end == events.len());
    let line = asked.zip(place.filter(is_here)).map(|(asked, place)| (place - rows.start, asked));
    html! {
        section.intro {
            h1 { "Events" }
            p { "Recent cluster events." }
        }
        section.close {
            form.line role="search" action="/events#asked" {
                label {
                    "Jump to time"
                    input name="at" value=(params.get("at")) placeholder="03:12, or -2h" size="22" autocomplete="off";
                }
                label.grow {
                    "Search"
                    input type="search" name="search" value=(params.get("search")) placeholder="broker 2, or a topic"
                        autocomplete="off";
                }
                button { "Search" }
            }
            @if events.is_empty() {
                p.empty.after { "No events found." }
            } @else {
                (table(&events[rows.clone()], line))
                (paging.links("/events", params))
            }
        }
    }
}

/// A list of events. `asked`: a time, and the number of events before its line.
fn table(events: &[EventRow], asked: Option<(usize, TimestampMs)>) -> Html {
    let line = |index: usize| {
        let asked = asked.filter(|(place, _)| *place == index);
        html! { @if let Some((_, asked)) = asked { li.asked #asked { (split(asked).1) " UTC" } } }
    };
    html! {
        div.events.heading { span { "Time (UTC)" } span { "Event" } }
        ol.events {
            @for (index, event) in events.iter().enumerate() {
                @let (day, time) = split(event.at);
                @let is_new_day = index == 0 || split(events[index - 1].at).0 != day;
                @if is_new_day { li.day { (day) } }
                (line(index))
                li { time.quiet datetime=(utc::format(event.at.get())) { (time) } span { (rich_text(&event.text)) } }
            }
            (line(events.len()))
        }
    }
}

/// Splits a time into its day and its time of the day, to the second.
fn split(at: TimestampMs) -> (String, String) {
    let text = utc::format(at.get());
    let (day, time) = text.split_once('T').unwrap_or((&text, ""));
    (day.to_owned(), time.split('.').next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn event(at: i64, text: &str) -> EventRow {
        EventRow { at: TimestampMs::new(at), text: text.to_owned() }
    }

    #[test]
    fn the_asked_time_stands_between_the_events_after_it_and_those_before_it() {
        let events = [event(DAY + 60_000, "third"), event(DAY + 10_000, "second"), event(5_000, "first")];
        let place = |asked: i64| {
            let page = list(&events, Some(TimestampMs::new(asked)), &Params::default()).into_string();
            let line = page.find("class=\"asked\"").unwrap();
            events.iter().filter(|event| page.find(&event.text).unwrap() < line).count()
        };
        assert_eq!([place(DAY * 2), place(DAY + 20_000), place(DAY + 10_000), place(0)], [0, 1, 1, 3]);
        let page = list(&events, None, &Params::default()).into_string();
        assert_eq!((page.matches("class=\"day\"").count(), page.contains("class=\"asked\"")), (2, false), "{page}");
    }

    #[test]
    fn without_events_there_is_a_page_and_an_event_is_no_html() {
        assert!(list(&[], None, &Params::default()).into_string().contains("No events found."));
        let page = list(&[event(0, "`<script>`")], None, &Params::default()).into_string();
        assert!(page.contains("<code>&lt;script&gt;</code>"), "{page}");
    }
}
