//! Macros that find the fields that the responses of all APIs have: the error codes, so that they can be counted and
//! replaced, and the time for which a client has to wait.

/// Iterates over the error codes of a response. A list is followed by the fields of its elements, in brackets.
///
/// Example: `codes_of!(response: error_code, topics[partitions[error_code]])` returns the code of the response, and
/// then the code of each partition of each topic.
macro_rules! codes_of {
    ($parent:ident: $code:ident) => {
        std::iter::once(&mut $parent.$code)
    };
    ($parent:ident: $list:ident[$($fields:tt)+]) => {
        $parent.$list.iter_mut().flat_map(|element| codes_of!(element: $($fields)+))
    };
    ($parent:ident: $first:ident $([$($fields:tt)+])?, $($rest:tt)+) => {
        codes_of!($parent: $first $([$($fields)+])?).chain(codes_of!($parent: $($rest)+))
    };
}

/// Implements `error_codes` and `throttle_time_ms` of a [`Handler`](super::Handler). The arguments are the error codes,
/// as for `codes_of!`. They begin with `without throttle_time_ms:` if the response has no such field.
macro_rules! common_fields {
    (without throttle_time_ms: $($codes:tt)+) => {
        fn error_codes(response: &mut Self::Response) -> impl Iterator<Item = &mut i16> {
            codes_of!(response: $($codes)+)
        }
    };
    ($($codes:tt)+) => {
        common_fields!(without throttle_time_ms: $($codes)+);

        fn throttle_time_ms(response: &mut Self::Response) -> Option<&mut i32> {
            Some(&mut response.throttle_time_ms)
        }
    };
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::MetadataResponse;
    use kafka_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};

    use crate::apis::Handler;
    use crate::apis::metadata::Metadata;

    #[test]
    fn a_handler_finds_its_throttle_time_and_the_error_codes_at_each_depth() {
        let partitions = [3, 4].map(|code| MetadataResponsePartition::default().with_error_code(code));
        let topic = MetadataResponseTopic::default().with_error_code(2).with_partitions(partitions.into());
        let mut response = MetadataResponse::default().with_error_code(1).with_topics(vec![topic]);
        assert_eq!(Metadata::error_codes(&mut response).map(|code| *code).collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert_eq!(Metadata::throttle_time_ms(&mut response).copied(), Some(0));
    }
}
