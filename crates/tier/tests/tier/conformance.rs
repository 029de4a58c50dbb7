//! The conformance suite that every implementation of [`Bucket`] must pass.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use highwater_env::TcpNet;
use highwater_tier::*;

use crate::partition::{Partition, new_reader};

pub async fn conforms(bucket: Arc<dyn Bucket>) {
    check_bucket(&*bucket, 1).await.unwrap();
    assert_eq!(bucket.list(".probes").await.unwrap(), []);
    ranges_are_exact(&*bucket).await;
    a_listing_has_one_directory_whole(&*bucket).await;
    an_upload_is_invisible_until_it_is_completed(&*bucket).await;
    a_tier_is_read_as_it_was_written(bucket).await;
}

async fn ranges_are_exact(bucket: &dyn Bucket) {
    bucket.put("ranges/a", vec![Bytes::from("0123"), Bytes::from("456789")]).await.unwrap();
    assert_eq!(bucket.get("ranges/a", 0..10).await.unwrap(), "0123456789");
    assert_eq!(bucket.get("ranges/a", 3..5).await.unwrap(), "34");
    for range in [9..11, 10..11, 100..200] {
        assert_eq!(bucket.get("ranges/a", range).await.unwrap_err().kind, BucketErrorKind::TooShort);
    }
    for _ in 0..2 {
        bucket.delete("ranges/a").await.unwrap();
        let error = bucket.get("ranges/a", 0..1).await.unwrap_err();
        assert_eq!((error.operation, error.kind), (Operation::GetObject, BucketErrorKind::NotFound));
    }
}

async fn a_listing_has_one_directory_whole(bucket: &dyn Bucket) {
    // S3 lists 1,000 objects in one response.
    let keys: Vec<String> = (0..1_005).map(|number| format!("list/1/{number:04}")).collect();
    for keys in keys.rchunks(16) {
        futures::future::try_join_all(keys.iter().map(|key| bucket.put(key, vec![Bytes::from("ab")]))).await.unwrap();
    }
    bucket.put("list/10/other", vec![Bytes::from("c")]).await.unwrap();
    let expected: Vec<Listed> = keys.into_iter().map(|key| Listed { key, bytes: 2 }).collect();
    assert_eq!(bucket.list("list/1").await.unwrap(), expected);
    assert_eq!(bucket.list("list").await.unwrap().len(), 1_006);
    assert_eq!(bucket.list("list/2").await.unwrap(), []);
}

async fn an_upload_is_invisible_until_it_is_completed(bucket: &dyn Bucket) {
    for completes in [false, true] {
        let mut upload = bucket.begin_upload("uploads/a").await.unwrap();
        upload.put_part(vec![vec![b'a'; PART_BYTES].into()]).await.unwrap();
        upload.put_part(vec![Bytes::from("bc")]).await.unwrap();
        assert_eq!(bucket.list("uploads").await.unwrap(), []);
        assert_eq!(bucket.get("uploads/a", 0..1).await.unwrap_err().kind, BucketErrorKind::NotFound);
        if completes { upload.complete().await } else { upload.abort().await }.unwrap();
        assert_eq!(bucket.list("uploads").await.unwrap().len(), usize::from(completes));
    }
    assert_eq!(bucket.get("uploads/a", PART_BYTES as u64 - 1..PART_BYTES as u64 + 2).await.unwrap(), "abc");
}

async fn a_tier_is_read_as_it_was_written(bucket: Arc<dyn Bucket>) {
    let mut partition = Partition::new(Arc::clone(&bucket), "pröd/eu 1.%", 3);
    for batches in [2, 60] {
        (0..batches).for_each(|time| partition.append(3, 100_000, time));
        partition.upload(4).await;
    }
    assert!(partition.tier().newest.bytes > 2 * PART_BYTES as u64);
    partition.check_reads(&new_reader(&partition), 1 << 20).await.unwrap();
    assert_eq!(list_directory(&*bucket, &partition.directory).await.unwrap().objects[0], partition.tier().newest);
    partition.start = partition.committed[0].end();
    assert_eq!(partition.delete_expired().await.unwrap(), 1);
    partition.check_reads(&new_reader(&partition), 1 << 20).await.unwrap();
}

pub fn plain_options(endpoint: Option<String>, variables: &[(&str, &str)]) -> StoreOptions {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    StoreOptions { endpoint, region: None, variables, http: Arc::new(TcpNet), https: Arc::new(TcpNet) }
}

fn open(url: &str) -> Result<StoreBucket, InvalidBucket> {
    StoreBucket::open(&url.parse()?, plain_options(None, &[]), Duration::from_secs(120))
}

#[tokio::test(start_paused = true)]
async fn the_simulated_bucket_conforms() {
    conforms(Arc::new(SimulatedBucket::new(1))).await;
}

#[tokio::test]
async fn a_directory_conforms() {
    let directory = tempfile::tempdir().unwrap();
    conforms(Arc::new(open(&format!("file://{}", directory.path().display())).unwrap())).await;
}

#[tokio::test]
async fn a_directory_that_is_unmounted_is_neither_created_nor_empty() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("tier");
    let away = parent.path().join("away");
    std::fs::create_dir(&path).unwrap();
    let bucket = open(&format!("file://{}", path.display())).unwrap();
    std::fs::rename(&path, &away).unwrap();
    assert_eq!(bucket.put("a/b", Vec::new()).await.unwrap_err().kind, BucketErrorKind::Failed);
    std::fs::create_dir(&path).unwrap();
    assert_eq!(bucket.list("a").await.unwrap_err().kind, BucketErrorKind::Failed);
    std::fs::rename(&away, &path).unwrap();
    bucket.put("a/b", Vec::new()).await.unwrap();
}

#[test]
fn a_wrong_url_is_explained() {
    for (url, explanation) in [
        ("backups", "expected s3://"),
        ("s3://", "letters"),
        ("s3://backups/../other", "letters"),
        ("s3://key:secret@backups", "letters"),
        ("https://s3.example.org/backups", "endpoint"),
        ("file://tier", "absolute"),
        ("file:///no/such/directory", "does not exist"),
    ] {
        let error = open(url).err().unwrap().to_string();
        assert!(error.contains(explanation), "{error}");
    }
    for url in ["s3://backups", "s3://backups/prod/eu", "gs://backups/prod", "az://backups", "file:///var/lib/tier"] {
        assert_eq!(url.parse::<BucketUrl>().unwrap().to_string(), url);
    }
    assert_eq!("s3://backups/prod/".parse::<BucketUrl>(), "s3://backups/prod".parse());
}
