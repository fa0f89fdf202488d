# Runs nats-server, and makes it reload whenever kubelet updates its Secret.
version() { readlink /etc/weir/certs/..data; }
loaded=$(version)
while sleep 5; do
  current=$(version)
  [ "$current" = "$loaded" ] || kill -HUP $$
  loaded=$current
done &
# Advertise a name, because the IP address changes and is not in the certificate.
# Take care with other flags: some, such as --name, make every reload fail.
exec nats-server --config /etc/weir/certs/nats.conf \
  --client_advertise "$POD_HOST:4222" --cluster_advertise "$POD_HOST:6222"
