#!/bin/sh
# Writes the files of a mosquitto installation into the working directory.
# Arguments: the ports, in the order of the variables below.
set -eu
open=$1 tls=$2 mutual=$3 named=$4 websocket=$5 remote_tls=$6

certificate() {
    name=$1
    shift
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$name" \
        -keyout "$name.key" -out "$name.pem" "$@"
}
certificate ca
for name in server sensor revoked; do
    certificate "$name" -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=IP:127.0.0.1
done
: >index
echo 01 >number
printf '[ca]\ndefault_ca=ca\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n' >ca.cnf
openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key -revoke revoked.pem
openssl ca -config ca.cnf -cert ca.pem -keyfile ca.key -gencrl -crldays 1 -out crl.pem

mosquitto_passwd -c -b users alice secret
mosquitto_passwd -b users observer secret
cat >acl <<END
topic public/#
user observer
topic #
user alice
topic plant/#
topic deny plant/keys
pattern write devices/%u
END

# Started as root, mosquitto would change to a user that cannot read the files.
cat >mosquitto.conf <<END
user root
log_type error
per_listener_settings true
include_dir conf.d
END

access='password_file users
acl_file acl'
server='cafile ca.pem
certfile server.pem
keyfile server.key'
mkdir conf.d
cat >conf.d/listeners.conf <<END
listener $open 127.0.0.1
allow_anonymous true
$access

listener $tls 127.0.0.1
$server
$access

listener $mutual 127.0.0.1
require_certificate true
$server
$access

listener $named 127.0.0.1
require_certificate true
use_identity_as_username true
crlfile crl.pem
$server
$access

listener $websocket 127.0.0.1
protocol websockets
socket_domain ipv4
$access
END

cat >conf.d/bridge.conf <<END
connection uplink
address 127.0.0.1:$remote_tls
bridge_cafile ca.pem
bridge_certfile sensor.pem
bridge_keyfile sensor.key
remote_username alice
remote_password secret
topic up/# out 1 local/ remote/
topic down/# in 1 local/ remote/
topic both/# both 1 local/ remote/
END
