//! The S3 ACLs of buckets and objects. Only those that equal a supported canned ACL can be set.

use http::HeaderMap;
use s3s::S3Response;
use s3s::dto::{self, AccessControlPolicy, Grant, Grantee};

use super::Reply;
use crate::access::Audience;
use crate::call::Call;
use crate::error::Result;
use crate::record::owner;
use crate::settings::Kind;
use crate::store::object::Found;

const GROUPS: [(Audience, &str); 2] = [
    (Audience::AuthenticatedRead, "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"),
    (Audience::PublicRead, "http://acs.amazonaws.com/groups/global/AllUsers"),
];

pub async fn get_bucket_acl(call: &Call, input: dto::GetBucketAclInput) -> Reply<dto::GetBucketAclOutput> {
    let Call { store, caller, .. } = call;
    let attr = store.locate(caller, &input.bucket, &[]).await?.last().clone();
    store.dfs.access(caller, attr.inode, 4).await?;
    Ok(S3Response::new(dto::GetBucketAclOutput {
        grants: Some(grants(Audience::of_stored(store.setting(&attr, Kind::Acl).await?), attr.uid)),
        owner: Some(owner(attr.uid)),
    }))
}

pub async fn put_bucket_acl(call: &Call, input: dto::PutBucketAclInput) -> Result {
    let Call { store, caller, headers, .. } = call;
    let attr = store.own_bucket(caller, &input.bucket).await?;
    let acl = requested(headers, input.access_control_policy, attr.uid)?;
    store.set_bucket_acl(caller, &input.bucket, acl).await
}

pub async fn get_object_acl(call: &Call, input: dto::GetObjectAclInput) -> Reply<dto::GetObjectAclOutput> {
    let Call { store, caller, .. } = call;
    let object = store.read(caller, target!(input)?, false).await?.object;
    let bucket = &input.bucket;
    let settings = store.read_settings(bucket, store.locate(caller, bucket, &[]).await?.last()).await?;
    let acl = Audience::of_object(store.setting(&object.attr, Kind::Acl).await?, settings.object_acls);
    let (grants, owner) = (Some(grants(acl, object.attr.uid)), Some(owner(object.attr.uid)));
    Ok(S3Response::new(dto::GetObjectAclOutput { grants, owner, request_charged: None }))
}

pub async fn put_object_acl(call: &Call, input: dto::PutObjectAclInput) -> Result {
    let Call { store, caller, headers, .. } = call;
    let (Found { object, .. }, change) = store.read_to_edit(caller, target!(input)?).await?;
    let acl = requested(headers, input.access_control_policy, object.attr.uid)?;
    if !input.key.ends_with('/') {
        store.set_object_acl(caller, &input.bucket, &object.attr, acl).await?;
    }
    if let Some(mut change) = change {
        Box::pin(change.update_copy()).await?;
    }
    Ok(())
}

fn grants(acl: Audience, owner: u32) -> Vec<Grant> {
    let grant = |kind: &str, id: Option<String>, uri, permission: &str| Grant {
        grantee: Some(Grantee {
            display_name: id.clone(),
            email_address: None,
            id,
            type_: kind.to_owned().into(),
            uri,
        }),
        permission: Some(permission.to_owned().into()),
    };
    let groups = GROUPS
        .into_iter()
        .filter(|(group, _)| *group == acl)
        .map(|(_, uri)| grant("Group", None, Some(uri.to_owned()), "READ"));
    groups.chain([grant("CanonicalUser", Some(owner.to_string()), None, "FULL_CONTROL")]).collect()
}

fn requested(headers: &HeaderMap, document: Option<AccessControlPolicy>, owner: u32) -> Result<Audience> {
    if headers.contains_key("x-amz-acl") == document.is_some() {
        return Err(refuse!(InvalidRequest, "The request needs either x-amz-acl or an ACL in its body."));
    }
    let mut acl = Audience::of_headers(headers)?;
    for grant in document.and_then(|document| document.grants).unwrap_or_default() {
        let incomplete = || refuse!(MalformedACLError, "A grant needs a grantee and a permission.");
        let (grantee, permission) = grant.grantee.zip(grant.permission).ok_or_else(incomplete)?;
        match (GROUPS.iter().find(|(_, uri)| grantee.uri.as_deref() == Some(uri)), permission.as_str()) {
            (Some((group, _)), "READ") => acl = acl.max(*group),
            (None, "FULL_CONTROL") if grantee.id == Some(owner.to_string()) => {}
            _ => {
                return Err(refuse!(
                    NotImplemented,
                    "An ACL can give FULL_CONTROL to the owner, and READ to AllUsers or AuthenticatedUsers. Use a \
                     bucket policy or `dfs setfacl` for other users."
                ));
            }
        }
    }
    Ok(acl)
}
