//! The records of a topic: as a page, as a file, and one by one.

use std::io;
use std::pin::pin;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::Path;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use futures::{Stream, StreamExt as _, stream};
use highwater_limits::Slot;
use highwater_record_tools::Order;
use highwater_security::{Operation, ShareOwner};
use highwater_types::shell::quote;
use highwater_types::{Offset, PartitionId};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::PageResult;
use crate::context::PageContext;
use crate::page::{HtmlPage, Tab};
use crate::params::Params;
use crate::problem::Problem;
use crate::records::download::Download;
use crate::records::quota::ViewerQuota;
use crate::records::read::{PAGE_LIMITS, RecordRequest, decoder, read_one};
use crate::views::columns::chosen_fields;
use crate::views::forms;
use crate::views::record::{LIST_TEXT_MAX, RECORD_TEXT_MAX, RecordView};
use crate::views::records::RecordsView;

/// A download is aborted if the browser takes no record for this long.
const DOWNLOAD_SILENCE_MAX: Duration = Duration::from_secs(60);

pub async fn list(Extension(context): Extension<PageContext>, Path(topic): Path<String>) -> PageResult {
    context.access().check_topic(&context.caller, Operation::Read, &topic)?;
    let request = RecordRequest::parse(&context.params)?;
    let mut search = request.search(&context)?;
    let quota = ViewerQuota::wait(&context).await?;
    let read = request.read(&context, &topic, &mut search, PAGE_LIMITS).await?;
    quota.charge_page(&read.records, LIST_TEXT_MAX);
    let mut records = Vec::with_capacity(read.records.len());
    for record in &read.records {
        records.push(RecordView::for_list(&search.decode_found(record).await, &chosen_fields(&context.params)));
        // A long JSON value takes some milliseconds. Other tasks of this thread go on in between.
        yield_now().await;
    }
    let is_newest_first = request.order() == Order::NewestFirst;
    let follows = is_newest_first && request.begins() && !context.params.get("follow").is_empty();
    let view = RecordsView {
        topic: &topic,
        params: &context.params,
        read: &read,
        records: &records,
        notes: [request.filter.plain_text_notes(), search.notes()].concat(),
        has_undecoded: search.first_failure().is_some(),
        messages: context.options.schemas.message_names(),
        is_newest_first,
        follows,
        command: consume_command(&topic, &context.params, &request),
        now: context.now(),
    };
    let page = HtmlPage::new(Some(Tab::Topics), format!("Records of {topic}"), view.render());
    Ok(if follows { page.live() } else { page })
}

/// Returns the command that prints the records of the page.
fn consume_command(topic: &str, params: &Params, request: &RecordRequest) -> String {
    let mut command = format!("highwater consume {topic}");
    if let Some(partition) = request.partition {
        command.push_str(&format!(" --partition {partition}"));
    }
    if request.order() == Order::OldestFirst {
        command.push_str(&format!(" --from {}", quote(params.get("from"))));
    } else {
        command.push_str(&format!(" --tail {}", PAGE_LIMITS.records_max));
    }
    for name in ["key", "search", "key-format", "value-format"].into_iter().filter(|name| !params.get(name).is_empty())
    {
        command.push_str(&format!(" --{name} {}", quote(params.get(name))));
    }
    command.push_str(" --until-end --format json");
    command
}

/// Returns all matching records as `highwater produce --format json` reads them: a JSON object in each line.
pub async fn download(
    Extension(context): Extension<PageContext>,
    Path(topic): Path<String>,
) -> Result<impl IntoResponse, Problem> {
    context.access().check_topic(&context.caller, Operation::Read, &topic)?;
    ViewerQuota::wait(&context).await?;
    let slot = context.begin_download()?;
    let session = context.session.clone();
    // The name of a topic has no character that would end the file's name.
    let file = format!("attachment; filename=\"{topic}.jsonl\"");
    let lines = stream::try_unfold(Download::begin(context, topic).await?, |mut download| async move {
        Ok(download.next_piece().await?.map(|line| (line, download)))
    });
    Ok((
        [(CONTENT_TYPE, "application/x-ndjson".to_owned()), (CONTENT_DISPOSITION, file)],
        body_of(lines, slot, async move { session.ended().await }),
    ))
}

/// Returns a body that takes each line when the browser has taken the one before. It fails unless it has all lines.
///
/// `slot` is kept as long as the records, because slow browsers must not fill the memory. Both are dropped, and the
/// body fails, after [`DOWNLOAD_SILENCE_MAX`] and when the viewer's session ends. A task does that, because a body that
/// the browser does not read is not polled.
fn body_of(
    lines: impl Stream<Item = Result<Vec<u8>, Problem>> + Send + 'static,
    slot: Slot<ShareOwner>,
    session_end: impl Future<Output = ()> + Send + 'static,
) -> Body {
    // `None` marks the end of the lines.
    let (sender, mut received) = mpsc::channel(1);
    tokio::spawn(async move {
        let _slot = slot;
        let send_all = async {
            let mut lines = pin!(lines);
            while let Ok(Ok(room)) = timeout(DOWNLOAD_SILENCE_MAX, sender.reserve()).await {
                match lines.next().await {
                    Some(Ok(line)) => room.send(Some(line)),
                    Some(Err(_)) => return,
                    None => return room.send(None),
                }
            }
        };
        tokio::select! {
            biased;
            () = session_end => {}
            () = sender.closed() => {}
            () = send_all => {}
        }
    });
    Body::from_stream(stream::poll_fn(move |cx| {
        received.poll_recv(cx).map(|sent| match sent {
            Some(line) => line.map(Ok),
            None => Some(Err(io::Error::other("the download was aborted"))),
        })
    }))
}

/// Shows the form for a new record.
pub async fn new(Extension(context): Extension<PageContext>, Path(topic): Path<String>) -> PageResult {
    context.check_writable()?;
    context.access().check_topic(&context.caller, Operation::Write, &topic)?;
    let form = forms::produce(context.topic(&topic)?.name.as_str(), context.options.schemas.has_registry());
    Ok(HtmlPage::new(Some(Tab::Topics), format!("Produce record to {topic}"), form))
}

pub async fn show(
    Extension(context): Extension<PageContext>,
    Path((topic, partition, offset)): Path<(String, u32, i64)>,
) -> PageResult {
    context.access().check_topic(&context.caller, Operation::Read, &topic)?;
    let quota = ViewerQuota::wait(&context).await?;
    let found = read_one(&context, &topic, PartitionId::new(partition), Offset::new(offset)).await?;
    quota.charge_page(found.as_slice(), RECORD_TEXT_MAX);
    let record = found.ok_or_else(|| {
        Problem::not_found(format!("Partition {partition} of `{topic}` has no record at offset {offset} or after it."))
    })?;
    let view = RecordView::new(&decoder(&context)?.decode(&record).await, RECORD_TEXT_MAX);
    let may_resend = context.may_change_any_topic(Operation::Write);
    let title = format!("Record {offset} of {topic}");
    Ok(HtmlPage::new(Some(Tab::Topics), title, view.render(offset, context.now(), &context.params, may_resend)))
}

#[cfg(test)]
mod tests {
    use futures::future::{pending, ready};
    use highwater_limits::FairSlots;

    use super::*;

    const VIEWER: ShareOwner = ShareOwner::Address(None);

    fn download(slots: &FairSlots<ShareOwner>, session_end: impl Future<Output = ()> + Send + 'static) -> Body {
        body_of(stream::iter(vec![Ok(b"{}\n".to_vec()); 3]), slots.try_acquire(VIEWER).unwrap(), session_end)
    }

    #[tokio::test]
    async fn a_download_fails_if_a_later_part_can_not_be_read() {
        let lines = stream::iter([Ok(b"{}\n".to_vec()), Err(Problem::later("no leader"))]);
        let slots = FairSlots::new(1);
        let body = body_of(lines, slots.try_acquire(VIEWER).unwrap(), pending());
        assert!(axum::body::to_bytes(body, usize::MAX).await.is_err(), "a part must not look like the whole");
    }

    #[tokio::test(start_paused = true)]
    async fn a_download_keeps_its_slot_until_the_browser_has_all_records() {
        let slots = FairSlots::new(1);
        let body = download(&slots, pending());
        tokio::time::sleep(DOWNLOAD_SILENCE_MAX / 2).await;
        assert!(slots.try_acquire(VIEWER).is_none());
        let lines = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        assert_eq!(lines.iter().filter(|byte| **byte == b'\n').count(), 3);
        assert!(slots.try_acquire(VIEWER).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_download_fails_and_frees_its_slot_after_a_silence_or_with_its_session() {
        let (unread, logged_out) = (FairSlots::new(1), FairSlots::new(1));
        let bodies = [download(&unread, pending()), download(&logged_out, ready(()))];
        tokio::time::sleep(DOWNLOAD_SILENCE_MAX / 2).await;
        assert!(logged_out.try_acquire(VIEWER).is_some());
        tokio::time::sleep(DOWNLOAD_SILENCE_MAX).await;
        assert!(unread.try_acquire(VIEWER).is_some());
        for body in bodies {
            assert!(axum::body::to_bytes(body, usize::MAX).await.is_err(), "a part must not look like the whole");
        }
    }

    #[test]
    fn the_command_has_the_same_search_and_can_not_run_another_one() {
        let command = |query: &str| {
            let params = Params::parse(query.as_bytes());
            consume_command("orders", &params, &RecordRequest::parse(&params).unwrap())
        };
        assert_eq!(command(""), "highwater consume orders --tail 50 --until-end --format json");
        assert_eq!(
            command("partition=3&from=offset:7"),
            "highwater consume orders --partition 3 --from offset:7 --until-end --format json"
        );
        assert_eq!(
            command("search=%24(rm)+%27+order.total=12&key=a%22"),
            concat!(
                r#"highwater consume orders --tail 50 --key 'a"' --search '$(rm) '\'' order.total=12'"#,
                " --until-end --format json"
            )
        );
    }
}
