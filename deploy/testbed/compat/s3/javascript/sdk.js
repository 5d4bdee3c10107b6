// Uses the JavaScript SDK with its defaults. The endpoint, the keys and the region are in the environment.
const assert = require("node:assert/strict");
const { Readable } = require("node:stream");
const { S3, PutObjectCommand, UploadPartCommand } = require("@aws-sdk/client-s3");
const { createPresignedPost } = require("@aws-sdk/s3-presigned-post");
const { getSignedUrl } = require("@aws-sdk/s3-request-presigner");

const s3 = new S3({ endpoint: process.env.AWS_ENDPOINT_URL });
const [task, Bucket] = process.argv.slice(2);

async function putPresigned(command) {
  const url = await getSignedUrl(s3, command);
  assert.ok(url.startsWith(`http://${Bucket}.localhost:`), url);
  const response = await fetch(url, { method: "PUT", body: "data" });
  assert.equal(response.status, 200, await response.text());
  return response.headers.get("etag");
}

async function objects() {
  await s3.createBucket({ Bucket });
  await s3.putObject({ Bucket, Key: "backup/db.dump", Body: "data", Tagging: "a=b" });
  await s3.putObject({ Bucket, Key: "stream", Body: Readable.from([Buffer.from("data")]), ContentLength: 4 });
  await s3.copyObject({ Bucket, Key: "copy", CopySource: `${Bucket}/stream` });
  await s3.deleteObjects({ Bucket, Delete: { Objects: [{ Key: "stream" }] } });
  await putPresigned(new PutObjectCommand({ Bucket, Key: "presigned", ACL: "private", Metadata: { a: "b" } }));
  const { UploadId } = await s3.createMultipartUpload({ Bucket, Key: "parts" });
  const upload = { Bucket, Key: "parts", UploadId };
  const ETag = await putPresigned(new UploadPartCommand({ ...upload, PartNumber: 1 }));
  await s3.completeMultipartUpload({ ...upload, MultipartUpload: { Parts: [{ ETag, PartNumber: 1 }] } });
  const contents = {};
  for (const { Key } of (await s3.listObjectsV2({ Bucket })).Contents) {
    contents[Key] = await (await s3.getObject({ Bucket, Key })).Body.transformToString();
  }
  return contents;
}

async function presign() {
  return {
    put: await getSignedUrl(s3, new PutObjectCommand({ Bucket, Key: "put" })),
    post: await createPresignedPost(s3, { Bucket, Key: "form/${filename}" }),
  };
}

({ objects, presign })[task]().then((result) => console.log(JSON.stringify(result)));
