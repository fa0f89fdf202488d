# Runs nats-server, and makes it reload whenever kubelet updates its Secret.
version() { readlink /etc/weir/certs/..data; }
loaded=$(version)
while sleep 5; do
  current=$(version)
  [ "$current" = "$loaded" ] || kill -HUP $$
  loaded=$current
done &
# Advertise a name, because the IP address changes and is not in the certificate.
exec nats-server --config /etc/weir/certs/nats.conf --name "$POD_NAME" \
  --client_advertise "$POD_HOST:4222" --cluster_advertise "$POD_HOST:6222"
