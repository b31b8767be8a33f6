# /etc/cambium/kvnode.yaml on the first of three machines. kvnode config init lists all settings.

# These settings differ between the nodes.
name: n1
zone: a
listen: 10.0.0.1:7800
http: 10.0.0.1:7801
gossip: 10.0.0.1:7802
metrics: 10.0.0.1:7805
tls:
  ca: /etc/cambium/ca.crt
  cert: /etc/cambium/node-n1.crt
  key: /etc/cambium/node-n1.key

# These settings are the same on all nodes, and stay as they are once the cluster exists.
dir: /var/lib/cambium
join: [10.0.0.1:7800, 10.0.0.2:7800, 10.0.0.3:7800]
bootstrap-expect: 3
meta:
  client-port: 7803
  peer-port: 7804
