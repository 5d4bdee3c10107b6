//! Dispatches the operations that s3s has parsed.

/// Sets the field of an XML element that belongs to a checksum's algorithm.
macro_rules! with_checksum {
    ($element:expr, $checksum:expr) => {{
        use $crate::checksum::{Algorithm, Checksum};
        let mut element = $element;
        if let Some(Checksum { algorithm, value }) = $checksum {
            let field = match algorithm {
                Algorithm::Crc32 => &mut element.checksum_crc32,
                Algorithm::Crc32c => &mut element.checksum_crc32c,
                Algorithm::Crc64Nvme => &mut element.checksum_crc64nvme,
                Algorithm::Sha1 => &mut element.checksum_sha1,
                Algorithm::Sha256 => &mut element.checksum_sha256,
            };
            *field = Some(value);
        }
        element
    }};
}

mod bucket;
mod complete;
mod copy;
mod delete;
mod get;
mod list;
mod multipart;
mod put;

use s3s::dto;
use s3s::{S3, S3Request, S3Response, S3Result};

use crate::call::Call;
use crate::error::Result;
use crate::store::Store;

type Reply<T> = Result<S3Response<T>>;

pub struct Operations(pub Store);

macro_rules! operations {
    ($($module:ident::$name:ident($input:ident) -> $output:ident;)*) => {
        #[async_trait::async_trait]
        impl S3 for Operations {
            $(async fn $name(&self, request: S3Request<dto::$input>) -> S3Result<S3Response<dto::$output>> {
                let caller = Call::of(&request.extensions)?.start()?;
                Ok($module::$name(&self.0, &caller, request).await?)
            })*
        }
    };
}

operations! {
    bucket::create_bucket(CreateBucketInput) -> CreateBucketOutput;
    bucket::delete_bucket(DeleteBucketInput) -> DeleteBucketOutput;
    bucket::get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
    bucket::get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
    bucket::head_bucket(HeadBucketInput) -> HeadBucketOutput;
    bucket::list_buckets(ListBucketsInput) -> ListBucketsOutput;
    complete::complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput;
    copy::copy_object(CopyObjectInput) -> CopyObjectOutput;
    copy::upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput;
    delete::delete_object(DeleteObjectInput) -> DeleteObjectOutput;
    delete::delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput;
    get::get_object(GetObjectInput) -> GetObjectOutput;
    get::get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput;
    get::head_object(HeadObjectInput) -> HeadObjectOutput;
    list::list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput;
    list::list_objects(ListObjectsInput) -> ListObjectsOutput;
    list::list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output;
    multipart::abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput;
    multipart::create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput;
    multipart::list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput;
    multipart::list_parts(ListPartsInput) -> ListPartsOutput;
    multipart::upload_part(UploadPartInput) -> UploadPartOutput;
    put::put_object(PutObjectInput) -> PutObjectOutput;
}
