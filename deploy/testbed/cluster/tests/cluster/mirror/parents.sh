# A source that only its parent directory protects.

mkdir -p {"$east","$west"}/closed/{team,other,private}
echo secret > "$east/closed/team/file"
chgrp 7 "$east/closed"
chmod 750 "$east/closed"
ln -s closed/team "$east/shortcut"
for site in east west; do dfs --cluster $site cluster key team --subtree /closed/team --with-history; done
wider() { refused allow-wider-access "$@"; }
run_team() { dfs --cluster west/team mirror run --from east/team / / "$@"; }

wider dfs --cluster west mirror run --from east /closed/team /closed/team
wider dfs --cluster west mirror reset --from east /shortcut /closed/team
wider run_team
dfs --cluster west mirror run --from east /closed/other /closed/other --allow-wider-access
chmod 700 "$east/closed/private"
dfs --cluster west mirror run --from east /closed/private /closed/private

# The target's parent admits another group, and then another user.
chmod 750 "$west/closed"
wider run_team
chgrp 7 "$west/closed"
setfacl -m u:9:x "$west/closed"
wider run_team
test -z "$(ls "$west/closed/team")"
setfacl -b "$west/closed"
run_team

# An existing mirror sends nothing to a target that has become more open.
chmod 755 "$west/closed"
echo later > "$east/closed/team/file"
wider run_team
test "$(cat "$west/closed/team/file")" = secret
run_team --allow-wider-access
test "$(cat "$west/closed/team/file")" = later
