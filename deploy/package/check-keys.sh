# shellcheck shell=sh
# The check that install.sh and the .deb's preinst share. deploy/package/build copies it into both.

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

# Exits if an upgrade would lock out keyless clients: the member admits them only by the installed release's default.
check_keys() { # INSTALLED-BINARY
    [ -e /var/lib/lineside/identity ] && [ -x "$1" ] || return 0
    # `config show` writes nothing. The first releases have no --json, and all have --origin.
    # shellcheck disable=SC2016 # The inner shell expands them.
    service_variables |
        xargs -d '\n' sh -c 'exec env -i "$@" "$0" config show --origin --data-dir /var/lib/lineside' "$1" 2>/dev/null |
        grep -qx 'keys = "optional" *# default' || return 0
    cat >&2 <<'END'
error: nothing was changed: set gateway.keys before this upgrade
  why: the installed release admits clients on other machines without an API key. The new one rejects them by default
  fix: run one of these on the CA host, for the whole cluster, and then upgrade again:
         lineside config set gateway.keys=optional    # clients without a key keep working
         lineside config set gateway.keys=required    # once each client has a key: lineside keys create --name NAME
       Or add this line below [gateway] in /etc/lineside/lineside.toml, on each machine:
         keys = "optional"
       If clients without a key use a public host name, also list that name in gateway.allowed_origins
END
    exit 1
}
