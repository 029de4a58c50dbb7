//! Passes the context of a client's trace on to the records that the client publishes.

use highwater_proto::v1;
use highwater_types::TraceParent;
use tonic::metadata::MetadataMap;

/// Adds the header `traceparent` to the first record of a call, if the client exports the trace that the call belongs
/// to. By this header, the broker that stores the record joins the trace, and consumers can do the same. A record that
/// has such a header keeps it.
pub(crate) fn pass_on(call: &MetadataMap, request: &mut v1::PublishRequest) {
    let parent = call.get(TraceParent::HEADER).map(|value| value.as_bytes());
    let Some(parent) = parent.filter(|value| TraceParent::names_sampled_trace(value)) else { return };
    let Some(first) = request.records.first_mut() else { return };
    if first.headers.iter().all(|header| header.name != TraceParent::HEADER) {
        let value = Some(parent.to_vec().into());
        first.headers.push(v1::RecordHeader { name: TraceParent::HEADER.to_owned(), value });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    /// Returns the values of the headers of the first record, after a call in the trace `parent`.
    fn passed_on(parent: &'static str, own: Option<&str>) -> Vec<String> {
        let mut call = MetadataMap::new();
        call.insert(TraceParent::HEADER, parent.parse().unwrap());
        let header = |value: &str| v1::RecordHeader {
            name: TraceParent::HEADER.to_owned(),
            value: Some(value.as_bytes().to_vec().into()),
        };
        let record = v1::PublishRecord { headers: own.map(header).into_iter().collect(), ..Default::default() };
        let mut request =
            v1::PublishRequest { records: vec![record, v1::PublishRecord::default()], ..Default::default() };
        pass_on(&call, &mut request);
        assert!(request.records[1].headers.is_empty());
        let text = |header: &v1::RecordHeader| String::from_utf8(header.value.clone().unwrap().to_vec()).unwrap();
        request.records[0].headers.iter().map(text).collect()
    }

    #[test]
    fn a_record_joins_the_trace_of_its_call_unless_it_has_one_of_its_own() {
        assert_eq!(passed_on(SAMPLED, None), [SAMPLED]);
        assert_eq!(passed_on(SAMPLED, Some("own")), ["own"]);
        assert!(passed_on("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00", None).is_empty());
        assert!(passed_on("nonsense", None).is_empty());
    }
}
