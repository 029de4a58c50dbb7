//! A bucket in memory, with faults. Its behaviour follows from a seed and from tokio's clock alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use highwater_env::{Entropy, SeededEntropy};
use parking_lot::Mutex;

use super::{Bucket, BucketError, BucketErrorKind, Listed, Operation, Upload};

/// The ways in which a [`SimulatedBucket`] misbehaves.
#[derive(Debug, Clone, Copy, Default)]
pub struct BucketFaults {
    /// The time that each call takes before it has an effect.
    pub latency: Duration,
    /// The share of calls that fail without an effect, in percent.
    pub rejected_percent: u64,
    /// The share of the other calls that have their effect and then fail, in percent.
    pub lost_response_percent: u64,
}

/// A bucket for tests. Clones share the objects.
#[derive(Clone)]
pub struct SimulatedBucket {
    state: Arc<Mutex<State>>,
}

struct State {
    objects: BTreeMap<String, Bytes>,
    denied: BTreeSet<String>,
    open_uploads: usize,
    calls: BTreeMap<Operation, u64>,
    faults: BucketFaults,
    entropy: SeededEntropy,
}

impl SimulatedBucket {
    /// Returns an empty bucket without faults. `seed` decides which calls fail once it has some.
    pub fn new(seed: u64) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            denied: BTreeSet::new(),
            open_uploads: 0,
            calls: BTreeMap::new(),
            faults: BucketFaults::default(),
            entropy: SeededEntropy::new(seed),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    pub fn set_faults(&self, faults: BucketFaults) {
        self.state.lock().faults = faults;
    }

    /// Denies the reads of the objects with these keys, and of no others.
    pub fn deny_reads(&self, keys: impl IntoIterator<Item = String>) {
        self.state.lock().denied = keys.into_iter().collect();
    }

    /// Reads or changes the objects behind the back of the bucket's users.
    pub fn with_objects<T>(&self, change: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> T {
        change(&mut self.state.lock().objects)
    }

    /// Returns how often an operation was called.
    pub fn calls(&self, operation: Operation) -> u64 {
        self.state.lock().calls.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the number of uploads that are neither completed nor aborted.
    pub fn open_uploads(&self) -> usize {
        self.state.lock().open_uploads
    }

    async fn call<T>(
        &self,
        operation: Operation,
        key: &str,
        effect: impl FnOnce(&mut State) -> Result<T, BucketErrorKind>,
    ) -> Result<T, BucketError> {
        let faults = {
            let mut state = self.state.lock();
            *state.calls.entry(operation).or_default() += 1;
            state.faults
        };
        tokio::time::sleep(faults.latency).await;
        let error = |kind, message: &str| BucketError {
            operation,
            target: format!("simulated://{key}"),
            kind,
            message: message.to_owned(),
        };
        let mut state = self.state.lock();
        if state.entropy.below(100) < faults.rejected_percent {
            return Err(error(BucketErrorKind::Failed, "the store is unavailable"));
        }
        let result = effect(&mut state).map_err(|kind| error(kind, "there is no such object or range"));
        if state.entropy.below(100) < faults.lost_response_percent {
            return Err(error(BucketErrorKind::Failed, "the response is lost"));
        }
        result
    }
}

#[async_trait]
impl Bucket for SimulatedBucket {
    async fn put(&self, key: &str, chunks: Vec<Bytes>) -> Result<(), BucketError> {
        let put = |state: &mut State| {
            state.objects.insert(key.to_owned(), chunks.concat().into());
            Ok(())
        };
        self.call(Operation::PutObject, key, put).await
    }

    async fn begin_upload(&self, key: &str) -> Result<Box<dyn Upload>, BucketError> {
        let begin = |state: &mut State| {
            state.open_uploads += 1;
            Ok(Box::new(SimulatedUpload { bucket: self.clone(), key: key.to_owned(), chunks: Some(Vec::new()) }) as _)
        };
        self.call(Operation::CreateMultipartUpload, key, begin).await
    }

    async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let get = |state: &mut State| match state.objects.get(key) {
            None => Err(BucketErrorKind::NotFound),
            Some(_) if state.denied.contains(key) => Err(BucketErrorKind::Denied),
            Some(object) if (object.len() as u64) < range.end => Err(BucketErrorKind::TooShort),
            Some(object) => Ok(object.slice(range.start as usize..range.end as usize)),
        };
        self.call(Operation::GetObject, key, get).await
    }

    async fn list(&self, directory: &str) -> Result<Vec<Listed>, BucketError> {
        let prefix = format!("{directory}/");
        let list = |state: &mut State| {
            let inside = state.objects.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
            Ok(inside.map(|(key, object)| Listed { key: key.clone(), bytes: object.len() as u64 }).collect())
        };
        self.call(Operation::ListObjects, directory, list).await
    }

    async fn delete(&self, key: &str) -> Result<(), BucketError> {
        let delete = |state: &mut State| {
            state.objects.remove(key);
            Ok(())
        };
        self.call(Operation::DeleteObject, key, delete).await
    }
}

struct SimulatedUpload {
    bucket: SimulatedBucket,
    key: String,
    /// `None` once the upload is completed or aborted.
    chunks: Option<Vec<Bytes>>,
}

#[async_trait]
impl Upload for SimulatedUpload {
    async fn put_part(&mut self, chunks: Vec<Bytes>) -> Result<(), BucketError> {
        let add = |_: &mut State| self.chunks.as_mut().map(|all| all.extend(chunks)).ok_or(BucketErrorKind::NotFound);
        self.bucket.call(Operation::UploadPart, &self.key, add).await
    }

    async fn complete(&mut self) -> Result<(), BucketError> {
        let complete = |state: &mut State| {
            let chunks = self.chunks.take().ok_or(BucketErrorKind::NotFound)?;
            state.objects.insert(self.key.clone(), chunks.concat().into());
            state.open_uploads -= 1;
            Ok(())
        };
        self.bucket.call(Operation::CompleteMultipartUpload, &self.key, complete).await
    }

    async fn abort(&mut self) -> Result<(), BucketError> {
        let abort = |state: &mut State| {
            self.chunks.take().ok_or(BucketErrorKind::NotFound)?;
            state.open_uploads -= 1;
            Ok(())
        };
        self.bucket.call(Operation::AbortMultipartUpload, &self.key, abort).await
    }
}
