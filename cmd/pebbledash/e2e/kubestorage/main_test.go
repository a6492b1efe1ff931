package kubestorage

import (
	"io"
	"os"
	"testing"

	"github.com/go-logr/logr"
	"google.golang.org/grpc/grpclog"
	"k8s.io/klog/v2"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// target is the program under test. It is set once, before any test runs.
var target *server.Binary

func TestMain(m *testing.M) {
	// Silence gRPC, which would log an error for each killed server.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	klog.SetLogger(logr.Discard())
	os.Exit(server.RunTests(m, &target))
}
