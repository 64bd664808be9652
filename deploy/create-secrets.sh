#!/bin/sh
# Create the certificates and secrets of the nodes in compose.yaml:
#
#     create-secrets.sh DIRECTORY OWNER NODE_ID...
#
# DIRECTORY/ca gets the CA and the originals of all files. DIRECTORY/NODE_ID gets only the files that
# this node needs, owned by the user ID OWNER. Every run renews the certificates of the nodes, and
# keeps the CA, the password and the master key.
set -eu
umask 077
directory=$1
owner=$2
shift 2
ca=$directory/ca

[ -e "$ca/ca.crt" ] || dynakv cert create-ca --certs-dir "$ca"
[ -e "$ca/master.key" ] || dynakv encryption create-key "$ca/master.key"
[ -s "$ca/admin.password" ] || python -c 'import secrets; print(secrets.token_hex(16))' >"$ca/admin.password"

for node in "$@"; do
    # The ID of a node is also its host name.
    dynakv cert create-node "$node" "$node" --certs-dir "$ca" --overwrite
    mkdir -p "$directory/$node"
    for file in ca.crt "node.$node.key" "node.$node.crt" admin.password master.key; do
        # A running node must not see a partly written file.
        install -m 600 -o "$owner" "$ca/$file" "$directory/$node/.new"
        mv -f "$directory/$node/.new" "$directory/$node/$file"
    done
    chown "$owner" "$directory/$node"
done
