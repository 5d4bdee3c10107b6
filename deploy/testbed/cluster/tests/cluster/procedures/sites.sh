# shellcheck shell=bash source=sandbox.sh
# Two small clusters, `east` and `west`, and an S3 client for the gateway of `east`.
. "$(dirname "${BASH_SOURCE[0]}")/sandbox.sh"
PATH=/run/program:$PATH

east() { dfs --cluster east/cluster.toml "$@"; }
west() { dfs --cluster west/cluster.toml "$@"; }

start_sites() {
    dfs -q up --dir east --namenodes 1 --datanodes 1 --replication 1 --gateway
    dfs -q up --dir west --namenodes 1 --datanodes 1 --replication 1
}

stop_sites() {
    dfs -q down --dir east
    dfs -q down --dir west
}

# s3 METHOD PATH [CURL_ARGUMENT...]
s3() {
    curl --silent --show-error --fail-with-body --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 \
        --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        --request "$1" "http://127.0.0.1:9000/$2" "${@:3}"
}

# The versions and delete markers of the bucket, one per line and sorted.
versions() { s3 GET 'bucket?versions=' | grep -oP '<(Version|DeleteMarker)>.*?</\1>' | sort; }
version_ids() { s3 GET "bucket?prefix=$1&versions=" | grep -oP '<Version>.*?</Version>' | grep -oP '(?<=<VersionId>)[^<]*'; }
contents_of_versions() { for id in $(version_ids "$1"); do s3 GET "bucket/$1?versionId=$id" && echo; done; }
