# The makeself header of dist/ffd. makeself sources this file to write the script that precedes the archive, and
# provides the variables in the first part. Its default header unpacks on every run and stays the program's parent.
#
# The script's variables start with _ffd_, because assigning to an exported variable would change ffd's environment.
# shellcheck shell=sh disable=SC2154

cat >"$archname" <<VALUES
#!/bin/sh
# ffd $LABEL for Linux on $FFD_MACHINE, packed with Makeself $MS_VERSION. A tar.gz archive follows this script.
_ffd_name=$LABEL-$(printf %.12s "$SHAsum")
_ffd_program=$SCRIPT
_ffd_machine=$FFD_MACHINE
_ffd_glibc=$FFD_GLIBC
_ffd_lines=$SKIP
_ffd_cksum='$CRCsum $filesizes'
VALUES

cat "$FFD_LAUNCHER" >>"$archname"
