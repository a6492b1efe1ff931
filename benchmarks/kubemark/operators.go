//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

// The names of manifests/operators/apiservice.yaml.
const (
	operatorsGroup   = "pebbledash.github.io"
	operatorsVersion = "v1alpha1"
	operatorsService = "pebbledash-operators"
	// operatorsHost must be in the members' certificate.
	operatorsHost = operatorsService + ".kube-system.svc"
)

// anyOperatorsPort leads to the operators' API of a healthy member, as a Service would.
const anyOperatorsPort = 2384

func anyOperatorsAddress() string { return fmt.Sprint("127.0.0.1:", anyOperatorsPort) }

// operatorsKubeconfig names the kubeconfig with which the members ask kube-apiserver for a user's rights.
const operatorsKubeconfig = "operators"

// prepareFrontProxy returns the flags with which kube-apiserver proves to the members that it forwards a request.
func (c *cluster) prepareFrontProxy() ([]string, error) {
	const name = "front-proxy"
	// The authority of the cluster cannot have this role, because it also signs the store's clients.
	dir := filepath.Join(c.dir, name)
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	ca, err := certs.NewLasting(dir, name)
	if err != nil {
		return nil, err
	}
	return []string{
		"--requestheader-client-ca-file=" + ca.Path("ca.crt"), "--requestheader-allowed-names=" + name,
		"--requestheader-username-headers=X-Remote-User", "--requestheader-group-headers=X-Remote-Group",
		"--requestheader-extra-headers-prefix=X-Remote-Extra-",
		"--proxy-client-cert-file=" + ca.Path(name+".crt"), "--proxy-client-key-file=" + ca.Path(name+".key"),
	}, ca.Issue(name, name)
}

// serveOperators opens anyOperatorsPort, and waits until kube-apiserver serves the operators' API through it.
func (c *cluster) serveOperators(ctx context.Context) error {
	listener, err := net.Listen("tcp", anyOperatorsAddress())
	if err != nil {
		return err
	}
	go tcpproxy.Serve(listener, func() string { return memberURL(operatorsPort, c.store.healthyMember(ctx)) })
	ca, err := os.ReadFile(c.creds.Path("ca.crt"))
	if err != nil {
		return err
	}
	admin := newClient(c, newCallStats())
	// This cluster routes no Services, and a loopback address cannot be an endpoint.
	err = admin.exchange(ctx, http.MethodPost, "/api/v1/namespaces/kube-system/services", object{
		"metadata": object{"name": operatorsService},
		"spec":     object{"type": "ExternalName", "externalName": "localhost"},
	}, nil)
	if err != nil {
		return err
	}
	err = admin.exchange(ctx, http.MethodPost, "/apis/apiregistration.k8s.io/v1/apiservices", object{
		"metadata": object{"name": operatorsVersion + "." + operatorsGroup},
		"spec": object{
			"group": operatorsGroup, "version": operatorsVersion, "groupPriorityMinimum": 1000, "versionPriority": 10, "caBundle": ca,
			"service": object{"namespace": "kube-system", "name": operatorsService, "port": anyOperatorsPort},
		},
	}, nil)
	if err != nil {
		return err
	}
	var refusal error
	err = c.waitUntil(ctx, "the operators' API", func(ctx context.Context) bool {
		refusal = admin.exchange(ctx, http.MethodGet, "/apis/"+operatorsGroup+"/"+operatorsVersion+"/raftgroups", nil, nil)
		return refusal == nil
	})
	return errors.Join(err, refusal)
}
