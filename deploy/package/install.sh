#!/bin/sh
# Installs Lineside on this machine, upgrades it, or removes it. Needs root, and no internet.
#
#   ./install.sh                  installs; over an older release: upgrades, and restarts the service
#   ./install.sh --first          the same, then makes a cluster, of which this machine is the first member
#   ./install.sh --join TOKEN     the same, then joins a cluster: `lineside token create` on its first machine gives
#                                 the token
#   ./install.sh --uninstall      removes the program; the settings, the data and the user stay
#   ./install.sh --purge          removes these, too: the machine's identity, its models and, on the first machine, the
#                                 authority of the cluster
#   ./install.sh --dry-run ...    says what would be done
#
# Settings that were edited are never replaced. It can be run again at any time, and changes only what differs.
set -eu

user=lineside
data=/var/lib/lineside
cache=/var/cache/lineside
settings=/etc/lineside
program=/usr/local/lib/lineside
unit=/etc/systemd/system/lineside.service
here=$(dirname "$(readlink -f "$0")")

dry=
changed=

fail() { # WHAT WHY FIX
    printf 'error: %s\n  why: %s\n  fix: %s\n' "$1" "$2" "$3" >&2
    exit 1
}
say() { printf '%s\n' "$@"; }
usage() { sed -n '2,/^set/{s/^# \{0,1\}//p}' "$0"; }
run() { # COMMAND...: what changes this machine
    if [ -n "$dry" ]; then say "would run: $*"; else "$@"; fi
}
has_systemd() { [ -d /run/systemd/system ]; }
has_user() { getent passwd "$user" >/dev/null; }

# ── Does this package fit this machine? ──

check_machine() {
    [ -r "$here/about" ] || fail "this is no package" "$here has no file 'about'" "run it where the archive was unpacked"
    version='' machine='' glibc=''
    # shellcheck source=/dev/null
    . "$here/about"
    [ "$(uname -m)" = "$machine" ] ||
        fail "this package does not run here" "it is for $machine, and this machine is $(uname -m)" \
            "take lineside-$version-$(uname -m).tar.xz"
    found=$(getconf GNU_LIBC_VERSION 2>/dev/null | cut -d ' ' -f 2)
    [ -n "$found" ] ||
        fail "this package does not run here" "it needs glibc, and this system has another C library" \
            "take a system with glibc $glibc or newer"
    [ "$(printf '%s\n' "$glibc" "$found" | sort -V | head -n 1)" = "$glibc" ] ||
        fail "this package does not run here" "it needs glibc $glibc, and this system has $found" \
            "take a newer system, or build Lineside on this one"
    if dpkg-query --show --showformat='${db:Status-Status}' lineside 2>/dev/null | grep -qx installed; then
        fail "Lineside is here as a package of dpkg" "both would start the same service" \
            "upgrade it with apt or dpkg, or remove it first: apt remove lineside"
    fi
}

# An upgrade that would not start is no upgrade: asked before anything is touched.
check_settings() {
    [ ! -e "$settings/lineside.toml" ] || "$here/lineside" config check "$settings/lineside.toml" >/dev/null ||
        fail "nothing was changed" "Lineside $version refuses the settings in $settings/lineside.toml" "see above"
}

# @CHECK_UPGRADE@

# ── Installing ──

put() { # MODE FROM TO: whole or not at all, and only where it differs
    if cmp -s "$2" "$3" && [ ! -L "$3" ]; then return; fi
    changed=yes
    run install -D -m "$1" "$2" "$3.new"
    # Otherwise a power cut can leave an empty file in the old one's place.
    run sync "$3.new"
    run mv -f "$3.new" "$3"
}
put_link() { # TO NAME
    if [ "$(readlink "$2")" = "$1" ]; then return; fi
    run install -d "$(dirname "$2")"
    run ln -sfn "$1" "$2"
}

put_settings() {
    if [ ! -e "$settings/lineside.toml" ] || cmp -s "$settings/lineside.toml" "$program/lineside.toml"; then
        put 644 "$here/lineside.toml" "$settings/lineside.toml"
    elif ! cmp -s "$here/lineside.toml" "$program/lineside.toml"; then
        say "Your settings in $settings/lineside.toml stay. The new sample beside them: $program/lineside.toml"
    fi
    put 644 "$here/lineside.toml" "$program/lineside.toml"
}

put_files() {
    put_settings
    library=$(cd "$here" && echo libonnxruntime.so.*)
    put 644 "$here/$library" "$program/$library"
    put 755 "$here/lineside" "$program/lineside"
    # That of an earlier package stays: job replication may run on it.
    [ ! -e "$here/nats-server" ] || put 755 "$here/nats-server" "$program/nats-server"
    put 755 "$here/lineside-setup" "$program/lineside-setup"
    put 755 "$here/install.sh" "$program/install.sh"
    put_link "$program/lineside" /usr/local/bin/lineside
    put_link "$program/lineside-setup" /usr/local/sbin/lineside-setup
    run rm -rf "$program/licences" "$program/manual" "$program/samples"
    run cp -R "$here/licences" "$here/manual" "$here/samples" "$here/README.txt" "$program"
    run chmod -R a+rX "$program"
}

put_user() {
    has_user || run useradd --system --user-group --home-dir "$data" --no-create-home --shell /usr/sbin/nologin "$user"
    run install -d -o "$user" -g "$user" -m 700 "$data" "$cache"
}

put_service() {
    if has_systemd; then
        put 644 "$here/lineside.service" "$unit"
        run systemctl daemon-reload
    fi
}

# Whether the service is of these files: an upgrade may have been cut off before it restarted it.
is_current() {
    process=$(systemctl show --property=MainPID --value lineside)
    [ -z "$changed" ] && [ "$(readlink "/proc/$process/exe")" = "$program/lineside" ]
}

restart() {
    if ! has_systemd || [ ! -e "$data/identity" ]; then return; fi
    case $(systemctl is-active lineside) in
    inactive) return ;; # An operator stopped it.
    active)
        if is_current; then
            say "Nothing differs: the service runs on."
            return
        fi
        say "Restarting the service: it finishes what it runs first."
        ;;
    esac
    if ! run systemctl restart lineside; then
        journalctl --unit=lineside --lines=20 --no-pager --output=cat >&2
        fail "Lineside $version is installed, but did not start" "its last words are above" \
            "mend that and run this again, or install the release before it"
    fi
}

install_lineside() {
    check_machine
    check_settings
    check_upgrade /usr/local/bin/lineside
    put_user
    put_files
    put_service
    run sync -f "$program" "$settings"
    restart
    remove_old_library
    [ -n "$dry" ] || say "Lineside $version is installed."
}

# Trials of models load the library by its path: the old one goes when nobody runs with it any more.
remove_old_library() {
    for old in "$program"/libonnxruntime.so.*; do
        if [ -e "$old" ] && [ "${old##*/}" != "$library" ]; then run rm -f "$old"; fi
    done
}

become_member() { # --first, or --join TOKEN, or nothing
    if [ $# -gt 0 ]; then
        run "$program/lineside-setup" "$@"
    elif [ -n "$dry" ]; then
        return
    elif [ ! -e "$data/identity" ]; then
        say "This machine is no member of a cluster yet. On the first machine of a cluster:" \
            "  lineside-setup --first" \
            "On every other one, with a token from \`lineside token create\` on the first:" \
            "  lineside-setup --join TOKEN"
    elif has_systemd && [ "$(systemctl is-active lineside)" = inactive ]; then
        say "The service was stopped, and stays so: systemctl enable --now lineside"
    fi
}

# ── Removing ──

remove() {
    if has_systemd; then
        [ ! -e "$unit" ] || run systemctl disable --quiet --now lineside
        run rm -f "$unit"
        run systemctl daemon-reload
    fi
    run rm -f /usr/local/bin/lineside /usr/local/sbin/lineside-setup
    run rm -rf "$program"
    [ -n "$dry" ] || say "Lineside is removed."
}
purge() {
    run rm -rf "$settings" "$data" "$cache" "$unit.d"
    if has_user; then run userdel "$user"; fi
    [ -n "$dry" ] || say "So are its settings, its data and its user."
}

main() {
    action=install_lineside
    while [ $# -gt 0 ]; do
        case $1 in
        --first | --join) break ;;
        --uninstall) action=remove ;;
        --purge) action=purge ;;
        --dry-run) dry=yes ;;
        -h | --help) usage && exit ;;
        *) usage >&2 && exit 2 ;;
        esac
        shift
    done
    case "$action ${1-} $#" in
    *'  0' | 'install_lineside --first 1' | 'install_lineside --join 2') ;;
    *) usage >&2 && exit 2 ;;
    esac
    [ "$(id -u)" = 0 ] || fail "install.sh needs root" "it makes a user and a service" "run it with sudo"
    case $action in
    install_lineside)
        install_lineside
        become_member "$@"
        ;;
    remove) remove ;;
    purge)
        remove
        purge
        ;;
    esac
}

# Read whole before it runs: it may remove itself.
main "$@"
exit
