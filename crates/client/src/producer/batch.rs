//! A batch of records, from its first record to its outcome.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use highwater_proto::v1;
use highwater_record::{BatchBuilder, BatchError, set_producer};
use highwater_types::{ErrorCode, Outcome, Sequence, TimestampMs};
use tokio::time::Instant;

use crate::ProduceError;
use crate::producer::ProducerRecord;
use crate::producer::delivery::{Acknowledged, Completion, Delivery};
use crate::producer::rejected::RejectedRecords;
use crate::producer::sequences::{BatchSequence, ProducerSession};

/// Records of one partition that are sent and settled together.
///
/// **Invariant**: every batch is settled. If a batch is dropped before that, because the runtime shuts down, its
/// records fail.
pub(crate) struct Batch {
    /// Grows with each batch of a producer. A flush waits for all batches below a certain id.
    pub id: u64,
    pub completion: Arc<Completion>,
    payload: Payload,
    pub records: u32,
    /// Bytes that the batch's records take of the producer's buffer.
    pub reserved: usize,
    /// When the first record was added.
    pub created: Instant,
    /// When the delivery timeout ends.
    pub deadline: Instant,
    /// The number of times that the batch was sent.
    pub attempts: u32,
    /// True once an attempt has ended with an unknown outcome: the batch may be in the log. From then on it keeps its
    /// sequence number.
    pub maybe_applied: bool,
    /// The batch's sequence number. Assigned when the batch is first sent, with idempotence.
    pub sequence: Option<BatchSequence>,
    /// The sequence number in the encoded bytes.
    encoded_sequence: Option<BatchSequence>,
    /// Records that were removed from the batch because the leader does not allow them.
    pub rejected: RejectedRecords,
}

/// The records: still being collected, or encoded.
enum Payload {
    Building(BatchBuilder),
    Built(Bytes),
}

impl Batch {
    pub fn new(
        id: u64,
        completion: Arc<Completion>,
        builder: BatchBuilder,
        created: Instant,
        deadline: Instant,
    ) -> Self {
        let payload = Payload::Building(builder);
        Self {
            id,
            completion,
            payload,
            records: 0,
            reserved: 0,
            created,
            deadline,
            attempts: 0,
            maybe_applied: false,
            sequence: None,
            encoded_sequence: None,
            rejected: RejectedRecords::default(),
        }
    }

    /// Returns whether the batch can take a record with this timestamp.
    pub fn reaches(&self, timestamp: TimestampMs) -> bool {
        matches!(&self.payload, Payload::Building(builder) if builder.reaches(timestamp))
    }

    /// Appends a record, which takes `reserved` bytes of the producer's buffer.
    pub fn append(
        &mut self,
        record: &ProducerRecord,
        reserved: usize,
        timestamp: TimestampMs,
    ) -> Result<Delivery, BatchError> {
        let Payload::Building(builder) = &mut self.payload else {
            return Err(BatchError::Builder { why: "the batch is encoded already" });
        };
        let headers = record.headers.iter().map(|(name, value)| (&name[..], value.as_deref()));
        let index = builder.append_with(timestamp, record.key.as_deref(), record.value.as_deref(), headers)?;
        self.records += 1;
        self.reserved += reserved;
        Ok(Delivery::new(Arc::clone(&self.completion), index, timestamp))
    }

    /// Returns the size in bytes. Before the batch is encoded, this is an upper bound.
    pub fn size(&self) -> usize {
        match &self.payload {
            Payload::Building(builder) => builder.estimated_bytes(),
            Payload::Built(bytes) => bytes.len(),
        }
    }

    /// Returns the encoded batch. The first call compresses the records and computes the checksum. Later calls return
    /// the same bytes, but for a new sequence number.
    pub fn encode(&mut self) -> Result<Bytes, BatchError> {
        let none = BatchSequence { session: ProducerSession::NONE, first: Sequence::NONE };
        let BatchSequence { session, first } = self.sequence.unwrap_or(none);
        let built = match std::mem::replace(&mut self.payload, Payload::Built(Bytes::new())) {
            Payload::Building(mut builder) => {
                builder.set_producer(session.id, session.epoch, first);
                builder.build()?
            }
            Payload::Built(bytes) if self.encoded_sequence == self.sequence => bytes,
            Payload::Built(bytes) => {
                let mut bytes = Vec::from(bytes);
                set_producer(&mut bytes, session.id, session.epoch, first);
                bytes.into()
            }
        };
        self.encoded_sequence = self.sequence;
        self.payload = Payload::Built(built.clone());
        Ok(built)
    }

    /// Removes the records that the leader does not allow, so that the others can be stored. `faults` names them by
    /// their index in the batch that was sent.
    ///
    /// Returns whether any records are left. If not, or if they can't be removed, the whole batch fails.
    pub fn remove_rejected(&mut self, faults: &[v1::RecordFault], code: ErrorCode, level: Option<i32>) -> bool {
        // A batch that may be in the log already must be sent again unchanged, so that the leader recognises it.
        if self.maybe_applied || faults.is_empty() {
            return false;
        }
        let Ok(rest) = self.rebuild_without(faults, level) else { return false };
        let rejection =
            |fault: &v1::RecordFault| (fault.index, self.to_error(code, fault.message.as_str(), Outcome::NotApplied));
        let rejected: Vec<_> = faults.iter().filter(|fault| fault.index < self.records).map(rejection).collect();
        let left = rest.len() as u32;
        if left + rejected.len() as u32 != self.records {
            return false;
        }
        self.rejected.add(rejected);
        self.records = left;
        self.payload = Payload::Building(rest);
        left > 0
    }

    /// Returns a new batch with all records but those in `faults`.
    fn rebuild_without(&self, faults: &[v1::RecordFault], level: Option<i32>) -> Result<BatchBuilder, BatchError> {
        let Payload::Built(bytes) = &self.payload else { return Err(BatchError::Empty { found: 0 }) };
        let sent = highwater_record::Batch::from_bytes_unchecked_crc(bytes.clone())?;
        let codec = sent.header().attributes.compression();
        let mut rest = BatchBuilder::with_capacity(codec, level, bytes.len());
        let at_fault: BTreeSet<u32> = faults.iter().map(|fault| fault.index).collect();
        for (index, record) in (0..).zip(sent.records(self.reserved)?) {
            let record = record?;
            if !at_fault.contains(&index) {
                let headers = record.headers.iter().map(|header| (&header.name[..], header.value.as_deref()));
                rest.append_with(record.timestamp, record.key.as_deref(), record.value.as_deref(), headers)?;
            }
        }
        Ok(rest)
    }

    /// Tells the outcome to the senders of the batch's records. Returns false if the batch was settled before.
    pub fn settle(&self, result: Result<Acknowledged, ProduceError>) -> bool {
        self.completion.settle(result, self.rejected.clone())
    }

    /// Returns the error for the batch's records. If an earlier attempt left the outcome unknown, it stays unknown.
    pub fn to_error(&self, code: ErrorCode, message: impl Into<Arc<str>>, outcome: Outcome) -> ProduceError {
        ProduceError {
            code,
            message: message.into(),
            outcome: if self.maybe_applied { Outcome::Unknown } else { outcome },
            topic: self.completion.topic.as_str().into(),
            partition: Some(self.completion.partition),
            attempts: self.attempts,
        }
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        if !self.completion.is_settled() {
            let outcome = if self.attempts > 0 { Outcome::Unknown } else { Outcome::NotApplied };
            let error = self.to_error(
                ErrorCode::Unavailable,
                "the producer was stopped before the record was acknowledged",
                outcome,
            );
            self.settle(Err(error));
        }
    }
}
