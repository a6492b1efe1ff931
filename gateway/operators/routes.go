package operators

import (
	"context"
	"net/http"
	"strings"

	"github.com/emicklei/go-restful/v3"
	apidiscoveryv2 "k8s.io/api/apidiscovery/v2"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/managedfields"
	"k8s.io/apiserver/pkg/endpoints"
	"k8s.io/apiserver/pkg/endpoints/discovery"
	"k8s.io/apiserver/pkg/endpoints/discovery/aggregated"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
	"k8s.io/apiserver/pkg/endpoints/openapi"
	"k8s.io/apiserver/pkg/registry/rest"
	"k8s.io/apiserver/pkg/server/healthz"
	"k8s.io/apiserver/pkg/server/mux"
	"k8s.io/apiserver/pkg/server/routes"
	"k8s.io/apiserver/pkg/server/statusz"
	"k8s.io/apiserver/pkg/util/compatibility"
	"k8s.io/kube-openapi/pkg/common"
	"k8s.io/kube-openapi/pkg/validation/spec"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// router maps the API's paths to the handlers of k8s.io/apiserver.
//
// NB: do not replace the router with the generic server in k8s.io/apiserver/pkg/server. That package imports all
// informers and admission plugins, and makes the first build a third slower.
type router struct {
	*mux.PathRecorderMux
	scheme *runtime.Scheme
	codecs serializer.CodecFactory
	// services holds the handlers that the OpenAPI schema describes.
	services *restful.Container
}

// newRouter returns a router for the given resources. Its /readyz fails once ctx is done.
func newRouter(ctx context.Context, resources map[string]rest.Storage) (*router, error) {
	rt := &router{PathRecorderMux: mux.NewPathRecorderMux("operators"), scheme: runtime.NewScheme(), services: restful.NewContainer()}
	if err := v1alpha1.AddToScheme(rt.scheme); err != nil {
		return nil, err
	}
	metav1.AddToGroupVersion(rt.scheme, metav1.Unversioned) // This registers Status and the discovery types.
	rt.codecs = serializer.NewCodecFactory(rt.scheme, serializer.WithStreamingCollectionEncodingToJSON())
	rt.services.ServiceErrorHandler(func(e restful.ServiceError, r *restful.Request, w *restful.Response) {
		err := apierrors.NewGenericServerResponse(e.Code, "", schema.GroupResource{}, "", e.Message, 0, false)
		responsewriters.ErrorNegotiated(err, rt.codecs, schema.GroupVersion{}, w, r.Request)
	})

	version := compatibility.DefaultBuildEffectiveVersion()
	routes.Version{Version: version.Info()}.Install(rt.services)
	if err := rt.addResources(resources); err != nil {
		return nil, err
	}
	dispatch := http.HandlerFunc(rt.services.Dispatch)
	for _, service := range rt.services.RegisteredWebServices() {
		root := strings.TrimSuffix(service.RootPath(), "/")
		rt.Handle(root, dispatch)
		rt.UnlistedHandlePrefix(root+"/", dispatch)
	}
	rt.addOpenAPI(version.EmulationVersion().String())
	rt.addProbes(ctx)
	statusz.Install(rt, "apiserver", statusz.NewRegistry(version, statusz.WithListedPaths(rt.ListedPaths())))
	routes.Index{}.Install(rt, rt.PathRecorderMux)
	rt.NotFoundHandler(routes.IndexLister{StatusCode: http.StatusNotFound, PathProvider: rt})
	return rt, nil
}

// addResources adds the handlers of the resources, and the pages from which clients discover them.
func (rt *router) addResources(resources map[string]rest.Storage) error {
	gv := v1alpha1.GroupVersion
	api := endpoints.APIGroupVersion{
		Root: "/apis", GroupVersion: gv, Storage: resources, OptionsExternalVersion: &metav1.Unversioned,
		Serializer: rt.codecs, ParameterCodec: metav1.ParameterCodec, Namer: meta.NewAccessor(), MinRequestTimeout: minWatchTimeout,
		Typer: rt.scheme, Defaulter: rt.scheme, Creater: rt.scheme, //nolint:misspell // The field has this name.
		Convertor: rt.scheme, ConvertabilityChecker: rt.scheme, UnsafeConvertor: runtime.UnsafeObjectConvertor(rt.scheme),
		// The installer requires these two fields, but uses them only for write requests.
		TypeConverter: managedfields.NewDeducedTypeConverter(), EquivalentResourceRegistry: runtime.NewEquivalentResourceRegistry(),
	}
	installed, _, err := api.InstallREST(rt.services)
	if err != nil {
		return err
	}

	version := metav1.GroupVersionForDiscovery{GroupVersion: gv.String(), Version: gv.Version}
	group := metav1.APIGroup{Name: gv.Group, Versions: []metav1.GroupVersionForDiscovery{version}, PreferredVersion: version}
	rt.services.Add(discovery.NewAPIGroupHandler(rt.codecs, group).WebService())
	// /apis lists the API groups. If the client asks for aggregated discovery, the response also lists each group's
	// resources.
	address := discovery.DefaultAddresses{DefaultAddress: "localhost:443"} // Discovery needs an address, but clients ignore it.
	groupsHandler := discovery.NewRootAPIsHandler(address, rt.codecs)
	groupsHandler.AddGroup(group)
	aggregatedHandler := aggregated.NewResourceManager("apis")
	aggregatedHandler.AddGroupVersion(gv.Group, apidiscoveryv2.APIVersionDiscovery{
		Version: gv.Version, Resources: installed, Freshness: apidiscoveryv2.DiscoveryFreshnessCurrent,
	})
	rt.services.Add(aggregated.WrapAggregatedDiscoveryToHandler(groupsHandler, aggregatedHandler, nil).GenerateWebService("/apis", metav1.APIGroupList{}))
	return nil
}

// addOpenAPI adds the OpenAPI schemas of rt.services. "kubectl explain" reads these schemas.
func (rt *router) addOpenAPI(version string) {
	info := &spec.Info{InfoProps: spec.InfoProps{Title: "Pebbledash", Version: version}}
	name := openapi.NewDefinitionNamer(rt.scheme).GetDefinitionName
	schemas := routes.OpenAPI{
		Config: &common.Config{
			Info: info, ProtocolList: []string{"https"},
			GetDefinitions: v1alpha1.GetOpenAPIDefinitions, GetDefinitionName: name, GetOperationIDAndTagsFromRoute: openapi.GetOperationIDAndTagsFromRoute,
		},
		V3Config: &common.OpenAPIV3Config{
			Info:           info,
			GetDefinitions: v1alpha1.GetOpenAPIDefinitions, GetDefinitionName: name, GetOperationIDAndTagsFromRoute: openapi.GetOperationIDAndTagsFromRoute,
		},
	}
	schemas.InstallV2(rt.services, rt.PathRecorderMux)
	schemas.InstallV3(rt.services, rt.PathRecorderMux)
}

// addProbes adds /healthz, /livez and /readyz, which report only the health of this API. The member's health is
// reported by gateway/serving/health.
func (rt *router) addProbes(ctx context.Context) {
	checks := []healthz.HealthChecker{healthz.PingHealthz, healthz.LogHealthz}
	healthz.InstallHandler(rt, checks...)
	healthz.InstallLivezHandler(rt, checks...)
	healthz.InstallReadyzHandler(rt, append(checks, healthz.NamedCheck("shutdown", func(*http.Request) error { return ctx.Err() }))...)
}
