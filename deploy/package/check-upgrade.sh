# shellcheck shell=sh
# The checks that install.sh and the .deb's preinst share. deploy/package/build copies it into both.

service_property() { systemctl show --property="$1" --value lineside; } # NAME

# Prints the variables with which the service would start, one a line.
service_variables() {
    [ -d /run/systemd/system ] || return 0
    {
        service_property Environment
        service_property EnvironmentFiles | while read -r file _; do grep -hs '^[[:space:]]*LINESIDE' "$file" || true; done
        service_property ExecStart | sed -n 's/.* --config[ =]\([^ ]*\).*/LINESIDE_CONFIG=\1/p'
    } | xargs printf '%s\n' | grep '^LINESIDE[A-Z0-9_]*=' || true
}

# Exits if an upgrade would stop something that works only by a default of the installed release. It asks that release,
# since dpkg has not unpacked the new one yet.
check_upgrade() { # INSTALLED-BINARY
    [ -e /var/lib/lineside/identity ] && [ -x "$1" ] || return 0
    # `config show` writes nothing. The first releases have no --json, and all have --origin.
    # shellcheck disable=SC2016 # The inner shell expands them.
    shown=$(service_variables |
        xargs -d '\n' sh -c 'exec env -i "$@" "$0" config show --origin --data-dir /var/lib/lineside' "$1" 2>/dev/null) || return 0
    errors=$(printf '%s\n' "$shown" | check_keys && printf '%s\n' "$shown" | check_delays)
    [ -n "$errors" ] || return 0
    printf '%s\n' "$errors" >&2
    exit 1
}

# Reads the shown settings, and prints an error if clients without a key would be locked out.
check_keys() {
    grep -qx 'keys = "optional" *# default' || return 0
    cat <<'END'
error: nothing was changed: set gateway.keys before this upgrade
  why: the installed release admits clients on other machines without an API key. The new one rejects them by default
  fix: run one of these on the CA host, for the whole cluster, and then upgrade again:
         lineside config set gateway.keys=optional    # clients without a key keep working
         lineside config set gateway.keys=required    # once each client has a key: lineside keys create --name NAME
       Or add this line below [gateway] in /etc/lineside/lineside.toml, on each machine:
         keys = "optional"
       If clients without a key use a public host name, also list that name in gateway.allowed_origins
END
}

# Reads the shown settings, and prints an error if a station would pass no part for want of `camera_delay`.
check_delays() {
    # A delay is shown as "0s" whether or not anybody stated it. Only the station's table in its file tells.
    stations=$(awk '
        /^\[\[stations\]\]/ { place = $0; sub(/^[^#]*# /, "", place); is_http = is_zero = 0 }
        /^name = / { name = $3 }
        tolower($0) ~ /^camera = "https?:/ { is_http = 1 }
        $0 == "camera_delay = \"0s\"" { is_zero = 1 }
        $0 == "camera_allow_frozen = false" && is_http && is_zero { print name, place }' |
        while read -r name place; do
            states_delay "${place%:*}" "${place##*:}" || echo "         $name at $place"
        done)
    [ -n "$stations" ] || return 0
    cat <<END
error: nothing was changed: set camera_delay before this upgrade
  why: an HTTP camera's image may show the previous part. The new release passes no part at these stations:
$stations
  fix: measure how old each camera's images are, state that with a line such as camera_delay = "300ms", and upgrade again.
       A station in /var/lib/lineside/settings.toml was pushed. Copy its tables into a file, add the line below its name,
       and run this on the CA host. It is stored even if it prints "nothing changes":
         lineside config push FILE
       Or enter "Image delay" in the web UI, under "Change". In any other file, add the line there
END
}

# Whether the table that begins in this line has the key. Without its zeros, UTF-16 reads like UTF-8.
states_delay() { # FILE LINE
    tr -d '\0' <"$1" | LC_ALL=C awk -v first="$2" '
        NR > first && /^[ \t]*[[{]/ { exit }
        NR >= first && /^[^#]*camera_delay["\047]?[ \t]*=/ { found = 1 }
        END { exit !found }'
}
