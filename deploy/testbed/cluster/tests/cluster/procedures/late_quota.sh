# Quotas are set on prefixes that already have old versions and an unfinished upload.
# shellcheck shell=bash source=sites.sh
. "$(dirname "$0")/sites.sh"
dfs -q up --dir east --namenodes 1 --datanodes 1 --replication 1 --gateway
east s3 key add >s3-key
# shellcheck source=/dev/null
. ./s3-key

put() { head -c "$2" /dev/zero | s3 PUT "bucket/$1" --data-binary @-; }
uses() { prints "\"used_bytes\": ?$2\b" east --json quota get "/buckets/bucket/$1"; }

s3 PUT bucket
s3 PUT 'bucket?versioning=' --data-binary '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
for _ in 1 2; do
    put a/key 1
    put a/b/key 10
    put ab/key 100
done
upload=$(s3 POST 'bucket/a/b/large?uploads=' | grep -oP '(?<=<UploadId>)[^<]*')
put "a/b/large?partNumber=1&uploadId=$upload" 1000

for prefix in a a/b; do east quota set /buckets/bucket/$prefix --bytes 1500; done
eventually uses a/b 1020
eventually uses a 1022
east fsck

etag=$(s3 GET "bucket/a/b/large?uploadId=$upload" | grep -oP '<ETag>.*?</ETag>')
parts="<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>$etag</Part></CompleteMultipartUpload>"
prints CompleteMultipartUploadResult s3 POST "bucket/a/b/large?uploadId=$upload" --data-binary "$parts"
eventually uses a 1022
dfs -q down --dir east
