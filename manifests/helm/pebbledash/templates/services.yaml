# Names for the members, which must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "pebbledash.metadata" (list . "") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pebbledash.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# For clients that cannot be given all endpoints.
apiVersion: v1
kind: Service
metadata:
  {{- include "pebbledash.metadata" (list . "-client") | nindent 2 }}
spec:
  selector: {{- include "pebbledash.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
