//! CompleteMultipartUpload. The object shares the extents of its parts.

use std::collections::BTreeMap;
use std::time::Duration;

use dfs_client::{Caller, File, OpenMode, for_author};
use futures::StreamExt;
use http::HeaderMap;
use s3s::S3Response;
use s3s::dto::{CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart};
use tracing::debug;

use super::Reply;
use super::multipart::PARTS_MAX;
use crate::call::Call;
use crate::checksum::{Algorithm, Checksum, Digester, checksum_type};
use crate::encryption;
use crate::error::{Error, Result};
use crate::object_key::ObjectKey;
use crate::record::{Object, Record};
use crate::store::{Store, Target};
use crate::uploads::{Description, no_such_upload, upload_error};

/// S3's minimum for every part but the last.
const PART_BYTES_MIN: u64 = 5 << 20;
/// After this, the gateway answers 200 and keeps the connection alive until the result follows in the body.
const QUIET_TIME: Duration = Duration::from_secs(10);
const OPENS_AT_ONCE: usize = 16;

pub async fn complete_multipart_upload(
    call: &Call,
    input: CompleteMultipartUploadInput,
) -> Reply<CompleteMultipartUploadOutput> {
    let may_answer_early = wait_for_early_answer(&call.store, input.bucket.clone());
    let (store, caller, headers) = (call.store.clone(), call.caller.clone(), call.headers.clone());
    let mut task = call.store.tasks.spawn(async move {
        let object = match for_author(caller.uid, complete(&store, &caller, &input, &headers)).await {
            Ok(object) => object,
            // A client that has lost the response sends the request again.
            Err(error) => match store.read(&caller, Target::new(&input.bucket, &input.key, None)?, false).await {
                Ok(found) if found.object.record.upload.as_ref() == Some(&input.upload_id) => found.object,
                _ => return Err(error),
            },
        };
        let output = CompleteMultipartUploadOutput {
            location: Some(format!("/{}/{}", input.bucket, input.key)),
            bucket: Some(input.bucket),
            key: Some(input.key),
            version_id: object.new_version_header(),
            e_tag: Some(object.etag()),
            server_side_encryption: object.record.headers.get(encryption::HEADER).cloned().map(Into::into),
            checksum_type: object.record.checksum.as_ref().map(|checksum| checksum_type(checksum.is_composite())),
            ..CompleteMultipartUploadOutput::default()
        };
        Ok(with_checksum!(output, object.record.checksum))
    });
    Ok(S3Response::new(tokio::select! {
        output = &mut task => output??,
        Ok(true) = may_answer_early => CompleteMultipartUploadOutput {
            future: Some(Box::pin(async move { Ok(task.await.map_err(Error::from)??) })),
            ..CompleteMultipartUploadOutput::default()
        },
    }))
}

/// Waits for `QUIET_TIME`, and returns whether the headers can go before the result. A version ID is a header.
async fn wait_for_early_answer(store: &Store, bucket: String) -> Result<bool> {
    tokio::time::sleep(QUIET_TIME).await;
    let place = store.locate(&Caller::ROOT, &bucket, &[]).await?;
    Ok(store.versioning(&place).await?.is_none_or(|versioning| !versioning.enabled))
}

pub async fn complete(
    store: &Store,
    caller: &Caller,
    input: &CompleteMultipartUploadInput,
    headers: &HeaderMap,
) -> Result<Object> {
    let upload = store.find_own_upload(caller, &input.bucket, &input.key, &input.upload_id).await?;
    if upload.description.metadata.headers.contains_key(encryption::HEADER) {
        store.require_encryption().await?;
    }
    let wanted = input.multipart_upload.as_ref().and_then(|upload| upload.parts.as_deref()).unwrap_or_default();
    let parts = select(wanted, store.parts(&upload, 0, PARTS_MAX).await?.into_iter().collect())?;
    let size: u64 = parts.iter().map(Object::size).sum();
    if input.mpu_object_size.is_some_and(|claimed| u64::try_from(claimed) != Ok(size)) {
        return Err(refuse!(InvalidRequest, "x-amz-mp-object-size does not match the parts, which have {size} bytes."));
    }
    let record = Record {
        etag: etag(&parts),
        checksum: checksum(&upload.description, &parts, input, headers)?,
        upload: Some(input.upload_id.clone()),
        parts: Record::part_runs(parts.iter().map(Object::size)),
        ..Record::default()
    };
    let withheld = parts.iter().filter_map(|part| part.record.withheld).fold(0, |all, bits| all | bits);
    let (key, metadata) = (ObjectKey::parse(&input.key)?, upload.description.metadata.clone());
    let published = async {
        Box::pin(store.set_charged(&upload, false)).await?;
        let mut draft = store.draft(caller, &input.bucket, key, headers, metadata, withheld).await?;
        draft.is_reserved = true;
        join(store, caller, parts, &draft.file).await?;
        draft.file.flush().await?;
        // The draft is older than the lock and ends with its session, so a gateway that loses the lock cannot publish it.
        let mut lock = store.lock_upload(&upload).await?;
        let object = lock.cover(Box::pin(store.publish(draft, record))).await?;
        Result::Ok((object, lock))
    };
    let published = Box::pin(published).await;
    if published.is_err()
        && let Err(Error(error)) = Box::pin(store.set_charged(&upload, true)).await
    {
        debug!(%error, "only the gateways now count an upload against its quota");
    }
    let (object, lock) = published?;
    if let Err(Error(error)) = Box::pin(store.end_upload(upload, lock)).await {
        debug!(%error, "cannot end a completed upload; it will expire");
    }
    Ok(object)
}

/// The uploaded parts that the request names, in its order.
fn select(wanted: &[CompletedPart], mut uploaded: BTreeMap<i32, Object>) -> Result<Vec<Object>> {
    if wanted.is_empty() {
        return Err(refuse!(MalformedXML, "The request names no part."));
    }
    if !wanted.is_sorted_by(|one, next| one.part_number < next.part_number) {
        return Err(refuse!(InvalidPartOrder, "The part numbers must be in ascending order."));
    }
    if wanted.iter().any(has_unsupported_checksum) {
        return Err(refuse!(NotImplemented, "The checksums MD5, SHA512 and XXHASH are not supported."));
    }
    let mut parts = Vec::new();
    for claim in wanted {
        let number = claim.part_number.unwrap_or(0);
        let part = uploaded.remove(&number).filter(|part| matches(claim, &part.record));
        parts.push(
            part.ok_or_else(|| refuse!(InvalidPart, "Part {number} is missing or has another ETag or checksum."))?,
        );
    }
    if parts[..parts.len() - 1].iter().any(|part| part.size() < PART_BYTES_MIN) {
        return Err(refuse!(EntityTooSmall, "Every part but the last must have at least 5 MiB."));
    }
    Ok(parts)
}

fn has_unsupported_checksum(claim: &CompletedPart) -> bool {
    let CompletedPart {
        checksum_md5, checksum_sha512, checksum_xxhash3, checksum_xxhash64, checksum_xxhash128, ..
    } = claim;
    [checksum_md5, checksum_sha512, checksum_xxhash3, checksum_xxhash64, checksum_xxhash128]
        .into_iter()
        .any(Option::is_some)
}

fn matches(claim: &CompletedPart, part: &Record) -> bool {
    let checksums = [
        (Algorithm::Crc32, &claim.checksum_crc32),
        (Algorithm::Crc32c, &claim.checksum_crc32c),
        (Algorithm::Crc64Nvme, &claim.checksum_crc64nvme),
        (Algorithm::Sha1, &claim.checksum_sha1),
        (Algorithm::Sha256, &claim.checksum_sha256),
    ];
    let claimed = |(algorithm, value): (Algorithm, &Option<String>)| {
        Some(Checksum { algorithm, value: value.clone().filter(|value| !value.is_empty())? })
    };
    claim.e_tag.as_ref().is_some_and(|etag| etag.value() == part.etag)
        && checksums.into_iter().filter_map(claimed).all(|claimed| part.checksum == Some(claimed))
}

/// The MD5 of the parts' MD5s, and their number.
fn etag(parts: &[Object]) -> String {
    let mut digester = Digester::new(None);
    for part in parts {
        digester.update(&u128::from_str_radix(&part.record.etag, 16).unwrap_or_default().to_be_bytes());
    }
    format!("{}-{}", digester.finish().etag(), parts.len())
}

/// The object's checksum, verified against the one that the request claims.
fn checksum(
    upload: &Description,
    parts: &[Object],
    input: &CompleteMultipartUploadInput,
    headers: &HeaderMap,
) -> Result<Option<Checksum>> {
    let claimed = Checksum::in_headers(headers)?;
    // An upload that was started without an algorithm can still be verified, if its parts came with the right one.
    let Some(algorithm) = upload.algorithm.or(claimed.as_ref().map(|claimed| claimed.algorithm)) else {
        return Ok(None);
    };
    let composite = match upload.algorithm {
        Some(_) => upload.composite,
        None => claimed.as_ref().is_some_and(Checksum::is_composite),
    };
    if input.checksum_type.as_ref().is_some_and(|kind| kind.as_str() != checksum_type(composite).as_str()) {
        return Err(refuse!(InvalidRequest, "The checksum type differs from that of the upload."));
    }
    let of_parts: Option<Vec<_>> = parts
        .iter()
        .map(|part| Some((part.record.checksum.as_ref().filter(|own| own.algorithm == algorithm)?, part.size())))
        .collect();
    let checksum = of_parts.and_then(|of_parts| Checksum::of_parts(algorithm, composite, &of_parts));
    let checksum =
        checksum.ok_or_else(|| refuse!(InvalidRequest, "The parts have no {} checksums.", algorithm.name()))?;
    // Clients may leave out the number of parts.
    let is_right = |claimed: &Checksum| {
        claimed.algorithm == algorithm
            && (claimed.value == checksum.value || checksum.value.split('-').next() == Some(claimed.value.as_str()))
    };
    if claimed.is_some_and(|claimed| !is_right(&claimed)) {
        return Err(refuse!(BadDigest, "The checksum does not match the parts."));
    }
    Ok(Some(checksum))
}

async fn join(store: &Store, caller: &Caller, parts: Vec<Object>, target: &File) -> Result {
    let opens = futures::stream::iter(parts)
        .map(|part| async move { (store.dfs.open(&Caller::ROOT, part.attr.inode, OpenMode::READ).await, part.size()) });
    let (mut opened, mut offset) = (opens.buffered(OPENS_AT_ONCE), 0);
    while let Some((file, size)) = opened.next().await {
        let copied = target.copy_all_from(caller, &file.map_err(upload_error)?, 0, offset, size).await?;
        // An abort empties the parts.
        if copied != size {
            return Err(no_such_upload());
        }
        offset += size;
    }
    Ok(())
}
