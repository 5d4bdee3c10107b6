//! The rows of `bench commands`, as lines for bash.
//!
//! `$IN` is the local input and `$DATA` its copy in the cluster, which no step changes. `$GLOB` matches the `$COUNT` files
//! below either, and `$FIRST` is the first of them. The name of each file starts with `file`. `$NEW` in the cluster and
//! the local `$BACK` do not exist when a step begins.

/// The functions that the lines use.
pub const PRELUDE: &str = r#"
set -euo pipefail
DATA=/buckets/bench/data NEW=/buckets/bench/new BACK=$PWD/back
dfs() { "$DFS" "$@"; }
s3() { "$S5CMD" --endpoint-url "http://$GATEWAY:$S3_PORT" "$@"; }
fsspec() { "$PYTHON" clients.py "$@"; }
store() { dfs put -a "$IN" "${1:-$NEW}"; }
fetched() { diff -rq "$IN" "$BACK"; }
stored() { dfs get $NEW "$BACK"; fetched; }
concatenated() { cmp - <(cat "$IN"/$GLOB); }
each() { test "$(grep -cE -- "$1")" = "$COUNT"; }
none() { dfs find /buckets/bench | { ! grep "^$NEW/.*file"; }; }
"#;

pub struct Step {
    pub name: &'static str,
    /// Runs first, and is not timed.
    pub prepare: &'static str,
    pub run: &'static str,
    /// Fails if the result is wrong. Its input is the output of `run`.
    pub check: &'static str,
}

const fn step(name: &'static str, prepare: &'static str, run: &'static str, check: &'static str) -> Step {
    Step { name, prepare, run, check }
}

#[rustfmt::skip]
pub const STEPS: &[Step] = &[
    step("dfs put", "", r#"dfs put "$IN" $NEW"#, "stored"),
    step("dfs get", "", r#"dfs get $DATA "$BACK""#, "fetched"),
    step("dfs append", "", r#"dfs append "$IN"/$GLOB $NEW"#, "dfs cat $NEW | concatenated"),
    step("dfs cp -R", "", "dfs cp -R $DATA $NEW", "stored"),
    step("dfs clone", "", "dfs clone $DATA $NEW", "stored"),
    step("dfs sync", "", r#"dfs sync -a "$IN/" dfs:$NEW"#, "stored"),
    step("dfs sync, unchanged", "store", r#"dfs sync -a "$IN/" dfs:$NEW"#, "stored"),
    step("dfs sync --checksum", "store", r#"dfs sync -a --checksum "$IN/" dfs:$NEW"#, "stored"),
    step("dfs ls -lR", "", "dfs ls -lR $DATA", "each ' file[0-9]'"),
    step("dfs tree", "", "dfs tree $DATA", "each ' file[0-9]'"),
    step("dfs find", "", "dfs find $DATA --type f", "each /file"),
    step("dfs cat", "", r#"dfs cat "$DATA/$GLOB""#, "concatenated"),
    step("dfs head", "", r#"dfs head -c 99 "$DATA/$GLOB""#, r#"cmp - <(head -qc 99 "$IN"/$GLOB)"#),
    step("dfs tail", "", "dfs tail -c 99 $DATA/$FIRST", r#"cmp - <(tail -c 99 "$IN/$FIRST")"#),
    step("dfs stat", "", r#"dfs stat "$DATA/$GLOB""#, "each /file"),
    step("dfs test", "", "dfs test -f $DATA/$FIRST && echo yes", "grep -x yes"),
    step("dfs du", "", "dfs du -s --apparent-size $DATA", "grep -w $BYTES"),
    step("dfs hash", "", r#"dfs hash "$DATA/$GLOB""#, r#"cut -d' ' -f1 | cmp - "$IN.hashes""#),
    step("dfs info", "", r#"dfs info "$DATA/$GLOB""#, "each /file"),
    step("dfs getfacl -R", "", "dfs getfacl -R $DATA", "each /file"),
    step("dfs getfattr -R", r#"store; dfs setfattr -n user.a -v b "$NEW/$GLOB""#, "dfs getfattr -R -d $NEW", "each ^user.a="),
    step("dfs mkdir", "dfs mkdir $NEW", "dfs mkdir $(seq -f $NEW/file%.0f $COUNT)", "dfs ls $NEW | each file"),
    step("dfs rmdir", "dfs mkdir -p $(seq -f $NEW/file%.0f $COUNT)", r#"dfs rmdir "$NEW/*""#, "none"),
    step("dfs mv", "store $NEW.old", "dfs mv $NEW.old $NEW", "stored"),
    step("dfs rm -r", "store", "dfs rm -r $NEW", "none"),
    step("dfs ln", "store", "dfs ln $NEW/$FIRST $NEW/link", r#"dfs cat $NEW/link | cmp - "$IN/$FIRST""#),
    step("dfs touch", "store; touch before", r#"dfs touch "$NEW/$GLOB""#, r#"dfs get -p $NEW "$BACK"; find "$BACK" -type f -newer before | each /file"#),
    step("dfs truncate", "store", r#"dfs truncate -s 7 "$NEW/$GLOB""#, "dfs find $NEW --type f --size 7 | each /file"),
    step("dfs chmod -R", "store", "dfs chmod -R 750 $NEW", "dfs ls -lR $NEW | each ^-rwxr-x---"),
    step("dfs chown -R", "store", "dfs chown -R 4321:4321 $NEW", "dfs ls -lR $NEW | each '^-.* 4321 +4321 '"),
    step("dfs setfacl -R", "store", "dfs setfacl -R -m u:4321:r $NEW", r#"dfs getfacl "$NEW/$GLOB" | each ^user:4321:r"#),
    step("dfs setfattr", "store", r#"dfs setfattr -n user.a -v b "$NEW/$GLOB""#, "dfs getfattr -R -d $NEW | each ^user.a="),
    step("dfs setrep", "store", "dfs setrep 2 $NEW", "dfs ls -lR $NEW | each '^-[^ ]+ +1 +2 '"),
    step("dfs lock", "store", "dfs lock $NEW/$FIRST -- echo held", "grep -x held"),
    step("s3 put", "", r#"s3 cp "$IN/" s3://bench/new/"#, "stored"),
    step("s3 get", "", r#"s3 cp 's3://bench/data/*' "$BACK/""#, "fetched"),
    step("s3 list", "", "s3 ls 's3://bench/data/*'", "each 'file[0-9]'"),
    step("s3 copy", "", "s3 cp 's3://bench/data/*' s3://bench/new/", "stored"),
    step("s3 delete", "store", "s3 rm 's3://bench/new/*'", "none"),
    step("hdfs put", "", r#"fsspec hdfs put "$IN" $NEW"#, "stored"),
    step("hdfs get", "", r#"fsspec hdfs get $DATA "$BACK""#, "fetched"),
    step("hdfs find", "", "fsspec hdfs find $DATA", "each /file"),
    step("hdfs rm", "store", "fsspec hdfs rm $NEW", "none"),
    step("webhdfs put", "", r#"fsspec webhdfs put "$IN" $NEW"#, "stored"),
    step("webhdfs get", "", r#"fsspec webhdfs get $DATA "$BACK""#, "fetched"),
    step("webhdfs find", "", "fsspec webhdfs find $DATA", "each /file"),
    step("webhdfs rm", "store", "fsspec webhdfs rm $NEW", "none"),
    step("python put", "", r#"fsspec dfs put "$IN" $NEW"#, "stored"),
    step("python get", "", r#"fsspec dfs get $DATA "$BACK""#, "fetched"),
    step("python cat", "", r#"fsspec dfs cat "$DATA/$GLOB""#, "concatenated"),
    step("python cp", "", "fsspec dfs cp $DATA $NEW", "stored"),
    step("python find", "", "fsspec dfs find $DATA", "each /file"),
    step("python mv", "store $NEW.old", "fsspec dfs mv $NEW.old $NEW", "stored"),
    step("python rm", "store", "fsspec dfs rm $NEW", "none"),
];
