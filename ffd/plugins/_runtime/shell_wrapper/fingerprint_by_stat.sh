# shellcheck shell=sh
# Print the fingerprint of an artifact in an image, which may have no Python. It is empty if the image has no `stat`.

# shellcheck disable=SC2154 # from artifact_shell.sh
stats=$(export TZ=UTC0; each "$1" stat -L -c '%n %i %s %z') && stats=$(echo "$stats" | LC_ALL=C sort | $ffd_sha) &&
[ "$stats" != - ] && echo "${stats%% *}"
