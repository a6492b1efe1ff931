package options

import (
	"errors"

	"github.com/spf13/pflag"
)

// maxTracesPerMillion is the sampling rate at which every request is traced.
const maxTracesPerMillion = 1_000_000

// TracingOptions configure OpenTelemetry, either with a file in kube-apiserver's format or with etcd's flags.
type TracingOptions struct {
	ConfigFile string

	Distributed      bool
	Address          string
	ServiceName      string
	InstanceID       string
	TracesPerMillion int
}

func newTracingOptions() *TracingOptions {
	return &TracingOptions{Address: "localhost:4317", ServiceName: "etcd"}
}

// AddFlags registers the flags for these options with fs.
func (o *TracingOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.ConfigFile, "tracing-config-file", o.ConfigFile,
		"Path to a TracingConfiguration file, in kube-apiserver's format. It sets where to send traces and how many "+
			"requests per million to trace.")
	fs.BoolVar(&o.Distributed, "enable-distributed-tracing", o.Distributed,
		"Send traces of requests. Use this with the --distributed-tracing flags, or use --tracing-config-file.")
	fs.StringVar(&o.Address, "distributed-tracing-address", o.Address, "Address of the OpenTelemetry collector.")
	fs.StringVar(&o.ServiceName, "distributed-tracing-service-name", o.ServiceName,
		"Name of the service in traces; the same for all members.")
	fs.StringVar(&o.InstanceID, "distributed-tracing-instance-id", o.InstanceID,
		"Name of this member in traces; different for each member.")
	fs.IntVar(&o.TracesPerMillion, "distributed-tracing-sampling-rate", o.TracesPerMillion,
		"Number of traced requests per million, in addition to requests whose clients ask for a trace.")
}

// Validate checks these options, and returns an error for each problem that it finds.
func (o *TracingOptions) Validate() []error {
	var errs []error
	if o.ConfigFile != "" && o.Distributed {
		errs = append(errs, errors.New("--tracing-config-file and --enable-distributed-tracing are mutually exclusive"))
	}
	if o.Distributed {
		errs = append(errs, checkRange("distributed-tracing-sampling-rate", o.TracesPerMillion, 0, maxTracesPerMillion)...)
	}
	if o.Distributed && o.Address == "" {
		errs = append(errs, errors.New("--distributed-tracing-address must not be empty"))
	}
	return errs
}

func (o *TracingOptions) applyTo(c *CompletedConfig) {
	c.Tracing.ConfigFile = o.ConfigFile
	if o.Distributed {
		c.Tracing = TracingConfig{
			Address: o.Address, ServiceName: o.ServiceName, InstanceID: o.InstanceID, TracesPerMillion: int32(o.TracesPerMillion),
		}
	}
}
