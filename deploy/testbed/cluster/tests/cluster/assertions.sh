# Assertions for the scripts of history.rs.

equal() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: got '$1' instead of '$2'" >&2; exit 1; }; }
fails() {
    local said
    if said=$("${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "line ${BASH_LINENO[0]}: no '$1' in '$said'" >&2; exit 1; fi
}
warns() {
    local said
    if ! said=$("${@:2}" 2>&1) || [[ $said != *"$1"* ]]; then echo "line ${BASH_LINENO[0]}: no '$1' in '$said'" >&2; exit 1; fi
}
