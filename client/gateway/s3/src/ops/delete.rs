//! DeleteObject and DeleteObjects.

use futures::StreamExt;
use s3s::S3Response;
use s3s::dto::{
    self, DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, ETag,
    ObjectIdentifier,
};

use super::Reply;
use crate::access::policy::Action;
use crate::call::Call;
use crate::error::Result;
use crate::object_key::ObjectKey;
use crate::query::header;
use crate::record::Object;
use crate::store::Target;
use crate::store::removal::{Check, Rank, Removed};
use crate::{conditions, object_lock};

/// S3's limit.
const KEYS_MAX: usize = 1000;
/// Enough for the leader to put many removals into one log entry.
const REMOVALS_AT_ONCE: usize = 32;

pub async fn delete_object(call: &Call, input: DeleteObjectInput) -> Reply<DeleteObjectOutput> {
    let target = ObjectIdentifier {
        e_tag: header(&call.headers, "if-match").map(|tags| ETag::Strong(tags.to_owned())),
        key: input.key,
        last_modified_time: input.if_match_last_modified_time,
        size: input.if_match_size,
        version_id: input.version_id,
    };
    let bypass = input.bypass_governance_retention == Some(true);
    let Removed { version, is_marker } = remove(call, &input.bucket, &target, bypass).await?;
    Ok(S3Response::new(DeleteObjectOutput {
        delete_marker: is_marker.then_some(true),
        version_id: version.map(String::from),
        request_charged: None,
    }))
}

pub async fn delete_objects(call: &Call, input: DeleteObjectsInput) -> Reply<DeleteObjectsOutput> {
    let (bucket, delete) = (input.bucket.as_str(), input.delete);
    if !(1..=KEYS_MAX).contains(&delete.objects.len()) {
        return Err(refuse!(MalformedXML, "A batch must have from 1 to {KEYS_MAX} keys."));
    }
    call.store.locate(&call.caller, bucket, &[]).await?;
    let bypass = input.bypass_governance_retention == Some(true);
    let removals = futures::stream::iter(delete.objects)
        .map(|target| async move { (remove(call, bucket, &target, bypass).await, target) });
    let outcomes: Vec<_> = removals.buffered(REMOVALS_AT_ONCE).collect().await;
    let (mut deleted, mut errors) = (Vec::new(), Vec::new());
    for (outcome, ObjectIdentifier { key, version_id, .. }) in outcomes {
        match outcome {
            Ok(_) if delete.quiet == Some(true) => {}
            Ok(Removed { version, is_marker }) => deleted.push(DeletedObject {
                key: Some(key),
                version_id,
                delete_marker: is_marker.then_some(true),
                delete_marker_version_id: version.filter(|_| is_marker).map(String::from),
            }),
            Err(error) => {
                let (code, message) = (Some(error.code().to_owned()), error.0.message().map(str::to_owned));
                errors.push(dto::Error { code, key: Some(key), message, version_id });
            }
        }
    }
    Ok(S3Response::new(DeleteObjectsOutput { deleted: Some(deleted), errors: Some(errors), request_charged: None }))
}

async fn remove(call: &Call, bucket: &str, target: &ObjectIdentifier, bypass: bool) -> Result<Removed> {
    let Call { store, caller, .. } = call;
    let ObjectIdentifier { e_tag, key, last_modified_time, size, version_id } = target;
    let target = Target::new(bucket, key, version_id.as_deref())?;
    let matches = |object: &Object, _: Rank| {
        e_tag.as_ref().is_none_or(|tags| conditions::names(tags.value(), &object.record.etag))
            && last_modified_time.as_ref().is_none_or(|time| *time == object.modified())
            && size.is_none_or(|size| u64::try_from(size) == Ok(object.size()))
    };
    let is_conditional = e_tag.is_some() || last_modified_time.is_some() || size.is_some();
    let check = is_conditional.then_some::<Check<'_>>(&matches);
    let action = if target.version.is_some() { Action::DeleteVersion(key) } else { Action::Delete(key) };
    let remove = |writer| async move {
        let removed = store.remove(&writer, target, check).await;
        if !bypass || !removed.as_ref().is_err_and(object_lock::is_protected) {
            return removed;
        }
        Box::pin(store.remove_bypassing((caller, &writer), target, check)).await
    };
    store.as_writer(caller, (bucket, &ObjectKey::parse(key)?), action, remove).await
}
