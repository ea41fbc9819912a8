#!/bin/sh
# Installs this host's part of a Holdfast cluster and starts it. Written by `holdfast init`.
#
#     sudo sh install.sh [WHEEL]
#
# WHEEL is installed into /opt/holdfast with $PYTHON (python3). Run the script again after a change.
# It never restarts or stops a daemon, because only you know when that is safe.
set -eu
umask 022

fail() {
    echo "install.sh: $1" >&2
    exit 2
}

# place SOURCE TARGET OWNER MODE: replaces a file atomically, and notes whether its content changed.
place() {
    if ! cmp -s "$1" "$2"; then
        changed="$changed ${2##*/}"
        case $1 in
        *node.pem | */gateway-*.pem | */gateway-*.token) ;; # Daemons read these again by themselves.
        *) needs_restart=yes ;;
        esac
    fi
    install -D -o "$3" -g "$3" -m "$4" "$1" "$2.partial"
    mv -f "$2.partial" "$2"
}

# installed NAME: prints a variable of the previous installation.
installed() {
    [ ! -e /etc/holdfast/install.env ] || sed -n "s/^$1=//p" /etc/holdfast/install.env | tr -d "'"
}

here=$(cd "$(dirname "$0")" && pwd)
changed=
needs_restart=
[ "$(id -u)" = 0 ] || fail "run this script as root"
[ $# -le 1 ] || fail "give at most one wheel"
# shellcheck source=/dev/null
. "$here/install.env"

# The first line of a certificate holds its serial number. While a CA is replaced, a file has two.
serials=$(sed -n '/BEGIN CERTIFICATE/{n;p}' "$here/ca.pem" | tr -d '\r')
if [ -e /etc/holdfast/ca.pem ] && ! grep -qF -e "$serials" /etc/holdfast/ca.pem; then
    fail "this host has another cluster's CA; to replace it, delete /etc/holdfast/ca.pem"
fi
former=$(installed HOST)
[ "${former:-$HOST}" = "$HOST" ] || fail "these files are for $HOST, but this host was installed \
as $former; if its address has changed, delete /etc/holdfast/install.env"

if [ $# = 1 ]; then
    [ -f "$1" ] || fail "wheel $1 does not exist"
    if [ ! -x /opt/holdfast/bin/pip ]; then
        "${PYTHON:=python3}" -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
            fail "$PYTHON is not Python 3.11 or newer: set PYTHON"
        "$PYTHON" -m venv /opt/holdfast
    fi
    /opt/holdfast/bin/pip install --quiet "$1${EXTRAS:+[$EXTRAS]}"
    # pip skips a wheel whose version number is installed already.
    /opt/holdfast/bin/pip install --quiet --force-reinstall --no-deps "$1"
    changed=" /opt/holdfast"
    needs_restart=yes
fi
[ -x /opt/holdfast/bin/holdfast ] || fail "Holdfast is not in /opt/holdfast: pass its wheel"

id holdfast >/dev/null 2>&1 ||
    useradd --system --user-group --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast
install -d -o root -g holdfast -m 750 /etc/holdfast
for folder in $FOLDERS; do
    # Creating it here could put the data on the system disk.
    [ -d "$folder" ] || fail "folder $folder does not exist: mount its disk, and create it"
    [ -n "$(find "$folder/" -mindepth 1 -maxdepth 1 ! -name lost+found)" ] ||
        chown holdfast:holdfast "$folder"
    setpriv --reuid holdfast --regid holdfast --init-groups test -w "$folder" ||
        fail "the user holdfast cannot write to $folder: give it an empty folder of its own"
done

for file in $FILES; do
    case $file in
    systemd/*) place "$here/$file" "/etc/systemd/system/${file#systemd/}" root 644 ;;
    secret | *.key | *.token) place "$here/$file" "/etc/holdfast/$file" holdfast 400 ;;
    *) place "$here/$file" "/etc/holdfast/$file" root 644 ;;
    esac
done
[ -z "$changed" ] || echo "Installed:$changed"

systemctl daemon-reload
for unit in $UNITS; do
    if [ -n "$needs_restart" ] && systemctl is-active --quiet "$unit"; then
        echo "$unit is running. To apply the change: systemctl restart $unit"
    fi
    case $unit in
    holdfast-export@*.timer)
        name=${unit#holdfast-}
        file=/etc/holdfast/export-$(basename "${name#export@}" .timer).credentials
        [ -e "$file" ] || echo "$unit cannot export until you write $file"
        ;;
    esac
    # A data node waits for the metadata nodes, so hosts can be installed in any order.
    systemctl enable --now --no-block "$unit"
done
for name in $(installed UNITS) $(installed FILES); do
    case " $UNITS $FILES " in
    *" $name "*) ;;
    *) echo "No longer needed on this host: $name" ;;
    esac
done
place "$here/install.env" /etc/holdfast/install.env root 644
