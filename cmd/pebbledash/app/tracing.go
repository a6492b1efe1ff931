package app

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/trace"
	"k8s.io/component-base/tracing"
	tracingapi "k8s.io/component-base/tracing/api/v1"
	"sigs.k8s.io/yaml"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
)

// serviceName is the default name of the service in traces.
const serviceName = "pebbledash"

// traceExporter exports the traces of requests. A nil *traceExporter means that tracing is disabled.
type traceExporter struct {
	tracing.TracerProvider
	// perMillion is how many requests in a million are traced by default. Clients can ask for additional traces.
	perMillion int32
}

func (t *traceExporter) provider() trace.TracerProvider {
	if t == nil {
		return nil
	}
	return t
}

func (t *traceExporter) samplingRate() int32 {
	if t == nil {
		return 0
	}
	return t.perMillion
}

// stop flushes the remaining spans, waiting at most until ctx is done.
func (t *traceExporter) stop(ctx context.Context) {
	if t != nil {
		_ = t.Shutdown(ctx)
	}
}

// newTraceExporter returns the configured exporter. It does not wait for a connection.
func newTraceExporter(c *options.CompletedConfig, logger *slog.Logger) (*traceExporter, error) {
	t := c.Tracing
	config := &tracingapi.TracingConfiguration{Endpoint: &t.Address, SamplingRatePerMillion: &t.TracesPerMillion}
	switch {
	case t.ConfigFile != "":
		var err error
		if config, err = readTracingConfig(t.ConfigFile); err != nil {
			return nil, err
		}
		t.ServiceName = serviceName
		t.InstanceID = c.Name
	case t.Address == "":
		return nil, nil //nolint:nilnil // Tracing is disabled.
	}
	var perMillion int32
	if config.SamplingRatePerMillion != nil {
		perMillion = *config.SamplingRatePerMillion
	}
	logTracing(logger)
	// Make the provider export every span. The gateway does the sampling itself, so that untraced requests cost
	// nothing.
	all := int32(1_000_000)
	config.SamplingRatePerMillion = &all
	attributes := []attribute.KeyValue{attribute.String("service.name", t.ServiceName)}
	if t.InstanceID != "" {
		attributes = append(attributes, attribute.String("service.instance.id", t.InstanceID))
	}
	provider, err := tracing.NewProvider(context.Background(), config, nil,
		[]resource.Option{resource.WithAttributes(attributes...)})
	if err != nil {
		return nil, fmt.Errorf("cannot set up tracing: %w", err)
	}
	return &traceExporter{provider, perMillion}, nil
}

// tracingConfigFile is the format of kube-apiserver's tracing configuration file. It is the same in all API versions.
type tracingConfigFile struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`

	tracingapi.TracingConfiguration `json:",inline"`
}

func readTracingConfig(path string) (*tracingapi.TracingConfiguration, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("--tracing-config-file: %w", err)
	}
	var file tracingConfigFile
	if err := yaml.UnmarshalStrict(data, &file); err != nil {
		return nil, fmt.Errorf("cannot parse --tracing-config-file %s: %w", path, err)
	}
	group, version, _ := strings.Cut(file.APIVersion, "/")
	if group != "apiserver.config.k8s.io" || file.Kind != "TracingConfiguration" ||
		(version != "v1" && version != "v1beta1" && version != "v1alpha1") {
		return nil, fmt.Errorf("--tracing-config-file %s: the file has kind %q and apiVersion %q; expected kind "+
			"TracingConfiguration and apiVersion apiserver.config.k8s.io/v1, v1beta1 or v1alpha1",
			path, file.Kind, file.APIVersion)
	}
	errs := tracingapi.ValidateTracingConfiguration(&file.TracingConfiguration, nil, nil)
	if err := errs.ToAggregate(); err != nil {
		return nil, fmt.Errorf("invalid --tracing-config-file %s: %w", path, err)
	}
	return &file.TracingConfiguration, nil
}

// logTracing sends OpenTelemetry's errors to logger. It affects the whole process.
func logTracing(logger *slog.Logger) {
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
		logger.Warn("cannot send traces", "error", err.Error())
	}))
}
