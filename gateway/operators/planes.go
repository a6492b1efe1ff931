package operators

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

func controlPlanes() kind {
	return kind{
		singular: "controlplane", plural: "controlplanes",
		newObject: func() runtime.Object { return &v1alpha1.ControlPlane{} },
		newList:   func() runtime.Object { return &v1alpha1.ControlPlaneList{} },
		columns: []metav1.TableColumnDefinition{
			nameColumn("The control plane's name."),
			column("Prefix", "string", "kube-apiserver's --etcd-prefix."),
			column("Size", "string", "The size of all versions that no compaction has freed."),
			column("Quota", "string", "The limit for the size."),
			column("Changes", "integer", "The puts and deletes since the member started."),
			column("Requests/min", "integer", "The recent rate of reads and writes at the member."),
			column("Refused", "integer", "The writes that the member has refused because of the quota."),
			wide("Routed", "boolean", "Whether the raft groups apply to the control plane's keys."),
		},
		cells: func(o object) []any {
			p, _ := o.(*v1alpha1.ControlPlane)
			s := p.Status
			quota := "<none>"
			if s.QuotaBytes > 0 {
				quota = bytesize.Kubernetes(s.QuotaBytes)
			}
			return []any{p.Name, s.Prefix, bytesize.Kubernetes(s.Bytes), quota, s.Changes, s.RequestsPerMinute, s.Refused, s.Routed}
		},
	}
}

// planeLoader returns a function that lists the control planes.
func planeLoader(cfg *Config) func(context.Context) ([]object, error) {
	return func(context.Context) (all []object, err error) {
		for _, u := range cfg.PlaneUsage() {
			p := &v1alpha1.ControlPlane{Status: v1alpha1.ControlPlaneStatus{
				Prefix: string(u.Prefix), Routed: len(cfg.Routes.Misses(cfg.Planes.Actual(u.Prefix))) == 0,
				Bytes: u.Bytes, QuotaBytes: u.QuotaBytes, Changes: u.Changes, Requests: u.Requests, Refused: u.Refused,
				RequestsPerMinute: u.RequestsPerMinute,
			}}
			p.Name = cmp.Or(strings.ReplaceAll(string(u.Prefix[1:]), "/", ","), ",") // A prefix has no commas.
			all = append(all, p)
		}
		return all, nil
	}
}

// mayReadPlane reports whether the caller may see a ControlPlane. A Pebbledash user needs the permission to read all its
// keys. kube-apiserver has already authorized Kubernetes users.
func mayReadPlane(ctx context.Context, o object) bool {
	userInfo, _ := request.UserFrom(ctx)
	by, ok := userInfo.(*caller)
	if !ok {
		return true
	}
	p, _ := o.(*v1alpha1.ControlPlane)
	key, end := objectRef{}.keys(route.Prefix(p.Status.Prefix))
	return by.MayRead(key, end) && by.RecheckRange(key, end) == nil
}

// planeChooser decides which control plane's objects a caller sees.
type planeChooser struct {
	planes *route.Planes
	source Source
	// configMapUID asks the kube-apiserver of Config.Kubeconfig for the UID of its authenticationConfigMap.
	configMapUID func(context.Context) (types.UID, error)
	// kubePrefix is the prefix of that kube-apiserver, once it is known.
	kubePrefix atomic.Pointer[route.Prefix]
}

func (c *planeChooser) prefixFor(ctx context.Context) (route.Prefix, error) {
	configured := c.planes.Configured()
	seen := c.planes.Seen()
	userInfo, _ := request.UserFrom(ctx)
	if by, ok := userInfo.(*caller); ok {
		candidates := by.ControlPlanes(seen)
		prefix, err := route.Choose(configured, candidates)
		if err != nil {
			return "", apierrors.NewBadRequest(fmt.Sprintf("this API serves the objects of one control plane, but you may "+
				"read %d; use the console, or \"pebbledash history\" with --endpoints", len(candidates)))
		}
		return prefix, nil
	}
	if !configured.IsPattern() && len(c.planes.All()) == 1 {
		return configured, nil
	}
	// The rights of a Kubernetes user hold only in that user's own cluster.
	if prefix, err := c.findKubePrefix(ctx, seen); err != nil || prefix != "" {
		return prefix, err
	}
	return "", apierrors.NewBadRequest("cannot tell which control plane in the store belongs to this kube-apiserver; " +
		"use \"pebbledash history\" with --endpoints")
}

// findKubePrefix returns the only candidate that stores kube-apiserver's authenticationConfigMap, or "". That object
// serves as proof because the member may read it anyway.
func (c *planeChooser) findKubePrefix(ctx context.Context, candidates []route.Prefix) (route.Prefix, error) {
	if known := c.kubePrefix.Load(); known != nil {
		return *known, nil
	}
	uid, err := c.configMapUID(ctx)
	if err != nil {
		return "", apierrors.NewInternalError(fmt.Errorf("cannot identify kube-apiserver's control plane: %w", err))
	}
	var found []route.Prefix
	for _, prefix := range candidates {
		r := member.VersionsRequest{Serializable: true}
		r.Key, _ = objectRef{"configmaps", authenticationNamespace, authenticationConfigMap}.keys(prefix)
		var newest []byte
		err := c.source.Versions(ctx, &r, func(*member.VersionsHead) error { return nil }, func(v *member.PastVersion) error {
			newest = v.Value
			return nil
		})
		if err != nil {
			return "", asStatus(err)
		}
		if obj, err := objects.DecodeLimited(newest); err == nil && obj.GetUID() == uid {
			found = append(found, prefix)
		}
	}
	if len(found) != 1 {
		return "", nil
	}
	c.kubePrefix.Store(&found[0])
	return found[0], nil
}
