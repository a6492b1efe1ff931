# cert-manager makes the certificates. Clients and members have different authorities, so that a
# client cannot pose as a member.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pebbledash-selfsigned
  namespace: pebbledash
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-ca
  namespace: pebbledash
spec:
  isCA: true
  commonName: pebbledash-ca
  secretName: pebbledash-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: pebbledash-selfsigned, kind: Issuer, group: cert-manager.io}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pebbledash-ca
  namespace: pebbledash
spec:
  ca:
    secretName: pebbledash-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-peer-ca
  namespace: pebbledash
spec:
  isCA: true
  commonName: pebbledash-peer-ca
  secretName: pebbledash-peer-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256}
  issuerRef: {name: pebbledash-selfsigned, kind: Issuer, group: cert-manager.io}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: pebbledash-peer-ca
  namespace: pebbledash
spec:
  ca:
    secretName: pebbledash-peer-ca
---
# The certificate that clients see.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-server
  namespace: pebbledash
spec:
  secretName: pebbledash-server
  commonName: pebbledash-server
  duration: 2160h
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth]
  dnsNames:
    - localhost
    - pebbledash-client.pebbledash.svc
    - pebbledash-0.pebbledash.pebbledash.svc
    - pebbledash-1.pebbledash.pebbledash.svc
    - pebbledash-2.pebbledash.pebbledash.svc
  ipAddresses: [127.0.0.1]
  issuerRef: {name: pebbledash-ca, kind: Issuer, group: cert-manager.io}
---
# The certificate between members. A member must connect from one of these names, so there is no
# wildcard.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-peer
  namespace: pebbledash
spec:
  secretName: pebbledash-peer
  commonName: pebbledash-peer
  duration: 2160h
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - pebbledash-0.pebbledash.pebbledash.svc
    - pebbledash-1.pebbledash.pebbledash.svc
    - pebbledash-2.pebbledash.pebbledash.svc
  issuerRef: {name: pebbledash-peer-ca, kind: Issuer, group: cert-manager.io}
---
# kube-apiserver's certificate: --etcd-certfile, --etcd-keyfile and --etcd-cafile.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kube-apiserver-pebbledash-client
  namespace: pebbledash
spec:
  secretName: kube-apiserver-pebbledash-client
  commonName: kube-apiserver-etcd-client
  duration: 2160h
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, client auth]
  issuerRef: {name: pebbledash-ca, kind: Issuer, group: cert-manager.io}
---
# The certificate of the commands in the members' pods. With users enabled, they need to be root.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: pebbledash-admin
  namespace: pebbledash
spec:
  secretName: pebbledash-admin
  commonName: root
  duration: 2160h
  renewBefore: 720h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  usages: [digital signature, client auth]
  issuerRef: {name: pebbledash-ca, kind: Issuer, group: cert-manager.io}
