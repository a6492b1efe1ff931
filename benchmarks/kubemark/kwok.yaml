# The settings of kwok, and the stages in which it plays the kubelets. A pod gets the writes and the status fields that
# benchmarks/corpus has recorded.
apiVersion: config.kwok.x-k8s.io/v1alpha1
kind: KwokConfiguration
options:
  manageAllNodes: true
  cidr: 100.64.0.0/10
  # A lease is renewed after a quarter of this.
  nodeLeaseDurationSeconds: 40
  # Real kubelets do not wait for each other. With kwok's four workers, a slow store would get less load.
  nodeLeaseParallelism: 512
  nodePlayStageParallelism: 64
  podPlayStageParallelism: 256
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: node-ready}
spec:
  resourceRef: {apiGroup: v1, kind: Node}
  selector:
    matchExpressions:
    - jq: {key: '.status.conditions.[] | select(.type == "Ready") | .status', operator: NotIn, values: ["True"]}
  steps:
  - patch:
      subresource: status
      root: status
      type: strategic
      template: |
        conditions:
        {{ range NodeConditions }}
        - {type: {{ .type }}, status: {{ Quote .status }}, reason: {{ .reason }}, message: {{ Quote .message }},
           lastHeartbeatTime: {{ Quote Now }}, lastTransitionTime: {{ Quote Now }}}
        {{ end }}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: node-report}
spec:
  resourceRef: {apiGroup: v1, kind: Node}
  selector:
    matchExpressions:
    - jq: {key: '.status.conditions.[] | select(.type == "Ready") | .status', operator: In, values: ["True"]}
  # A kubelet reports every five minutes. A random delay with that mean keeps new nodes from reporting together.
  delay: {durationMilliseconds: 1000, jitterDurationMilliseconds: 599000}
  steps:
  - patch:
      subresource: status
      root: status
      type: strategic
      template: |
        conditions:
        {{ range .status.conditions }}
        - {type: {{ Quote .type }}, lastHeartbeatTime: {{ Quote Now }}}
        {{ end }}
---
# kwok can play a stage twice for one version of a pod. The resourceVersion in each patch makes the second try fail.
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-create}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - jq:
        key: |
          select(.metadata.deletionTimestamp == null and .status.startTime == null and .status.phase == "Pending") | .metadata.name
        operator: Exists
  steps:
  - patch:
      subresource: status
      type: strategic
      template: |
        metadata: {resourceVersion: {{ Quote .metadata.resourceVersion }}}
        status:
          {{ $now := Quote Now }}
          {{ $host := Quote (NodeIPWith .spec.nodeName) }}
          startTime: {{ $now }}
          hostIP: {{ $host }}
          hostIPs: [{ip: {{ $host }}}]
          conditions:
          - {type: PodReadyToStartContainers, status: "False", lastTransitionTime: {{ $now }}}
          - {type: Initialized, status: "True", lastTransitionTime: {{ $now }}}
          {{ range list "Ready" "ContainersReady" }}
          - {type: {{ . }}, status: "False", lastTransitionTime: {{ $now }},
             reason: ContainersNotReady, message: containers with unready status}
          {{ end }}
          containerStatuses:
          {{ range .spec.containers }}
          - {name: {{ Quote .name }}, image: {{ Quote .image }}, ready: false, started: false,
             state: {waiting: {reason: ContainerCreating}}, volumeMounts: {{ toJson .volumeMounts }}}
          {{ end }}
  - event: {type: Normal, reason: Pulled, message: Container image already present on machine}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-run}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - jq:
        key: |
          select(.metadata.deletionTimestamp == null and .status.startTime != null and .status.phase == "Pending") | .metadata.name
        operator: Exists
  steps:
  - patch:
      subresource: status
      type: strategic
      template: |
        metadata: {resourceVersion: {{ Quote .metadata.resourceVersion }}}
        status:
          {{ define "container" }}
            name: {{ Quote .name }}
            image: {{ Quote .image }}
            imageID: {{ Quote (print .image "@sha256:" (sha256sum .image)) }}
            containerID: containerd://{{ sha256sum uuidv4 }}
            ready: true
            resources: {{ toJson .resources }}
            allocatedResources: {{ toJson .resources.requests }}
            volumeMounts: {{ toJson .volumeMounts }}
            user: {linux: {uid: 10001, gid: 0, supplementalGroups: [0, 10001]}}
          {{ end }}
          {{ $now := Quote Now }}
          {{ $ip := Quote (PodIPWith .spec.nodeName (or .spec.hostNetwork false) .metadata.uid .metadata.name .metadata.namespace) }}
          phase: Running
          podIP: {{ $ip }}
          podIPs: [{ip: {{ $ip }}}]
          conditions:
          - {type: PodReadyToStartContainers, status: "True", lastTransitionTime: {{ $now }}}
          initContainerStatuses:
          {{ range .spec.initContainers }}
          - {{ template "container" . }}
            {{ if eq (or .restartPolicy "") "Always" }}
            started: true
            state: {running: {startedAt: {{ $now }}}}
            {{ else }}
            state: {terminated: {exitCode: 0, reason: Completed, startedAt: {{ $now }}, finishedAt: {{ $now }}}}
            {{ end }}
          {{ end }}
          containerStatuses:
          {{ range .spec.containers }}
          - {{ template "container" . }}
            started: true
            state: {running: {startedAt: {{ $now }}}}
          {{ end }}
  - event: {type: Normal, reason: Created, message: Created container}
  - event: {type: Normal, reason: Started, message: Started container}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-ready}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - jq:
        key: |
          select(.metadata.deletionTimestamp == null and .status.phase == "Running" and
            any(.status.conditions[]?; .type == "Ready" and .status != "True")) | .metadata.name
        operator: Exists
  steps:
  - patch:
      subresource: status
      type: strategic
      template: |
        metadata: {resourceVersion: {{ Quote .metadata.resourceVersion }}}
        status:
          conditions:
          {{ range list "Ready" "ContainersReady" }}
          - {type: {{ . }}, status: "True", lastTransitionTime: {{ Quote Now }}, reason: "", message: ""}
          {{ end }}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-stop}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - jq:
        key: |
          select(.metadata.deletionTimestamp != null and (.status.phase | IN("Succeeded", "Failed") | not)) | .metadata.name
        operator: Exists
  steps:
  - patch:
      subresource: status
      type: strategic
      template: |
        metadata: {resourceVersion: {{ Quote .metadata.resourceVersion }}}
        status:
          phase: Succeeded
          conditions:
          {{ range list "Ready" "ContainersReady" }}
          - {type: {{ . }}, status: "False", lastTransitionTime: {{ Quote Now }}, reason: PodCompleted}
          {{ end }}
  - event: {type: Normal, reason: Killing, message: Stopping container}
---
apiVersion: kwok.x-k8s.io/v1alpha1
kind: Stage
metadata: {name: pod-delete}
spec:
  resourceRef: {apiGroup: v1, kind: Pod}
  selector:
    matchExpressions:
    - jq:
        key: |
          select(.metadata.deletionGracePeriodSeconds > 0 and (.status.phase | IN("Succeeded", "Failed"))) | .metadata.name
        operator: Exists
  steps:
  - delete: true
