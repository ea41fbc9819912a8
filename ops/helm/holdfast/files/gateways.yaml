# The chart's copy of holdfast.local_cluster.gateway_kinds. `make fix` writes it.
grpc: {port: 7310, scheme: "", token: optional}
s3: {port: 7320, scheme: http, token: required}
iceberg: {port: 7350, scheme: http, token: optional}
console: {port: 7330, scheme: http, token: optional}
vectors: {port: 7370, scheme: http, token: required}
kafka: {port: 7340, scheme: "", token: required}
sql: {port: 7360, scheme: grpc, token: required}
site: {port: 7380, scheme: "", token: unused}
