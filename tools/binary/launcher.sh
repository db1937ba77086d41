# Unpack the archive on first use, and run ffd. header.sh defines the variables that describe the archive.
# shellcheck shell=sh disable=SC2154

fail() {
    printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
    exit 7
}

check_owner() {
    [ -O "$_ffd_root" ] || fail "$_ffd_root belongs to another user" "set XDG_DATA_HOME to a directory of your own"
}

# Unpack into a temporary directory and rename it, so that a directory with the final name is always complete.
unpack() (
    [ "$(uname -sm)" = "Linux $_ffd_machine" ] ||
        fail "this file is for Linux on $_ffd_machine, not for $(uname -sm)" "install ffd with pip instead"
    for tool in cksum gzip mktemp tail tar; do
        command -v $tool >/dev/null || fail "ffd needs $tool to unpack itself" "install $tool"
    done
    umask 077
    unset GZIP TAR_OPTIONS
    elsewhere="set XDG_DATA_HOME to a writable directory with 600 MB of free space"
    mkdir -p "$_ffd_root" || fail "cannot create $_ffd_root" "$elsewhere"
    check_owner
    { chmod 700 "$_ffd_root" && touch "$_ffd_root/.lock"; } || fail "cannot write to $_ffd_root" "$elsewhere"

    # The lock only avoids duplicate work. Without it, every process unpacks and the first rename wins.
    # Machines that share a home directory may not share locks, so each removes only its own leftovers.
    partial=$_ffd_root/.partial-$(uname -n)
    exec 9>>"$_ffd_root/.lock"
    if flock 9 2>/dev/null; then
        rm -rf "$partial".??????
    fi
    [ ! -f "$_ffd_python" ] || exit 0

    work=$(mktemp -d "$partial.XXXXXX") || fail "cannot write to $_ffd_root" "$elsewhere"
    trap 'rm -rf "$work"' EXIT
    trap 'exit 130' HUP INT TERM
    [ ! -t 2 ] || printf 'Unpacking ffd into %s (only once) ...\n' "$_ffd_root/$_ffd_name" >&2
    # Check a copy of the archive, because this file may be replaced at any moment.
    tail -n "+$((_ffd_lines + 1))" <"$0" >"$work/archive" || fail "cannot unpack $0 into $_ffd_root" "$elsewhere"
    [ "$(cksum <"$work/archive")" = "$_ffd_cksum" ] ||
        fail "$0 is damaged, or was replaced while it started" "try again, or copy the file again"
    errors=$({ mkdir "$work/$_ffd_name" && tar -xzof - -C "$work/$_ffd_name" <"$work/archive"; } 2>&1) ||
        fail "cannot unpack $0 into $_ffd_root: $(printf '%s\n' "$errors" | tail -n 2)" "$elsewhere"
    rm "$work/archive"
    "$work/$_ffd_name/$_ffd_program" -I -S -c "
import os, sys
sys.exit(int(os.confstr('CS_GNU_LIBC_VERSION').split('.')[1]) < ${_ffd_glibc#2.})" </dev/null ||
        fail "ffd needs glibc $_ffd_glibc or newer, and permission to run programs in $_ffd_root" \
            "check \`ldd --version\`; if the file system is mounted noexec, set XDG_DATA_HOME to another directory"

    sync -f "$work" 2>/dev/null || sync # A power failure must not leave empty files under the final name.
    mv "$work/$_ffd_name" "$_ffd_root/" 2>/dev/null || [ -f "$_ffd_python" ] ||
        fail "$_ffd_root/$_ffd_name is incomplete" "delete that directory and try again"
)

case ${XDG_DATA_HOME:-} in
/*) _ffd_root=$XDG_DATA_HOME/ffd/bundles ;;
*)
    # A service may have no HOME, and sudo may keep the caller's.
    _ffd_home=${HOME:-}
    if [ ! -O "$_ffd_home" ]; then
        _ffd_home=$({ getent passwd "$(id -u)" | cut -d: -f6 | grep .; } 2>/dev/null) || _ffd_home=${HOME:-}
    fi
    case $_ffd_home in
    /*) _ffd_root=$_ffd_home/.local/share/ffd/bundles ;;
    *) fail "ffd has no directory to unpack itself into" "set HOME or XDG_DATA_HOME to an absolute path" ;;
    esac
    ;;
esac
_ffd_python=$_ffd_root/$_ffd_name/$_ffd_program

[ -f "$_ffd_python" ] || unpack || exit
check_owner
# -I ignores PYTHONPATH, PYTHONHOME and the user's packages, which are meant for another Python. Tasks still get them.
exec "$_ffd_python" -I -m ffd "$@"
