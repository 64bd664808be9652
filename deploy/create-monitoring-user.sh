#!/bin/sh
# Create the user `prometheus` for the profile `monitoring` of compose.yaml:
#
#     create-monitoring-user.sh DIRECTORY OWNER
#
# DIRECTORY gets ca.crt and prometheus.password, owned by the user ID OWNER. The usual variables of
# dynakv-admin must name the cluster, its CA and an administrator. Once the password file exists,
# the script changes nothing in the cluster.
set -eu
umask 077
directory=$1
owner=$2
password=$directory/prometheus.password

install -m 600 -o "$owner" "$DYNAKV_CA_FILE" "$directory/ca.crt"
[ ! -e "$password" ] || exit 0
python -c 'import secrets; print(secrets.token_hex(16))' >"$password.new"

# The role and the user may exist after an interrupted run, so only the later commands must succeed.
create_user() {
    dynakv-admin role create monitoring || true
    dynakv-admin user create prometheus --role monitoring --no-password || true
    dynakv-admin role grant monitoring monitor &&
        dynakv-admin user set-password prometheus --new-password-file "$password.new"
}

# A new cluster needs a few seconds to create the administrator.
attempts=30
until create_user; do
    attempts=$((attempts - 1))
    [ "$attempts" -gt 0 ] || exit 1
    sleep 2
done
chown "$owner" "$password.new"
mv "$password.new" "$password"
