#!/bin/sh
# Build the current commit's wheel, executable and image, and put them in dist/VERSION with their checksums.
# `./dev release` runs this script. It runs no test, creates no tag and uploads nothing: see CONTRIBUTING.md.
set -eu
cd "$(dirname "$0")/.."

refuse() {
    echo "dev: $1" >&2
    exit 2
}

# The builds read the working tree, so it must equal the commit that gets the tag.
check_tree() {
    [ -z "$(git status --porcelain --untracked-files=normal)" ] ||
        refuse "there are changed or untracked files; commit or remove them"
    [ "$(git rev-parse HEAD)" = "$commit" ] || refuse "the commit changed during the build; run this command again"
}

commit=$(git rev-parse HEAD) || refuse "a release needs a git checkout"
version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' ffd/__init__.py)
[ -n "$version" ] || refuse "cannot read __version__ in ffd/__init__.py"

check_tree
grep -Fx -A 2 "## $version" CHANGELOG.md | grep -qE '^Released on [0-9]{4}-[0-9]{2}-[0-9]{2}\.' ||
    refuse "CHANGELOG.md has no date for $version; start its entry with 'Released on $(date +%F).'"
if grep -qvE '^[[:space:]]*(#|$)' tests/flaky.toml; then
    refuse "tests/flaky.toml lists a test; fix it before the release"
fi
if tagged=$(git rev-parse --quiet --verify "refs/tags/v$version^{commit}") && [ "$tagged" != "$commit" ]; then
    refuse "another commit has the tag v$version; increase __version__, or check out that tag"
fi

wheel=$(./dev wheel)
executable=$(./dev binary)
image=$(./dev image)
check_tree

directory=dist/$version
name=ffd-$version-linux-$(uname -m)
mkdir -p "$directory"
cp "$wheel" "$directory"
cp "$executable" "$directory/$name"
cp "$image" "$directory/$name-image.tar"
(cd "$directory" && sha256sum "${wheel##*/}" "$name" "$name-image.tar" >SHA256SUMS)

echo "$directory"
[ -n "$tagged" ] || echo "dev: to tag the release: git tag --annotate --message 'ffd $version' v$version $commit" >&2
