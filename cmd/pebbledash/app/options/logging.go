package options

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

const (
	logOutputDefault = "default"
	logOutputStderr  = "stderr"
	logOutputStdout  = "stdout"
)

// LogOutputJournal is the value in LogConfig.Outputs that selects systemd's journal.
const LogOutputJournal = "systemd/journal"

// formerLogger is the default logger of etcd 3.4.
const formerLogger = "capnslog"

const defaultRotation = `{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}`

// LoggingOptions configure the log.
type LoggingOptions struct {
	Logger  string
	Level   string
	Format  string
	Outputs string
	// Rotate enables log rotation. The field Rotation holds the settings for it, as JSON.
	Rotate   bool
	Rotation string
}

func newLoggingOptions() *LoggingOptions {
	return &LoggingOptions{Logger: "zap", Level: "info", Format: "json", Outputs: logOutputDefault, Rotation: defaultRotation}
}

// AddFlags registers the flags for these options with fs.
func (o *LoggingOptions) AddFlags(fs *pflag.FlagSet) {
	fs.StringVar(&o.Level, "log-level", o.Level, "Minimum log level: debug, info, warn or error. The values panic and "+
		"fatal are treated as error.")
	fs.StringVar(&o.Format, "log-format", o.Format, "Log format: \"json\" (with the same field names as etcd) or "+
		"\"console\" (easier to read). \"text\" is an alias for \"console\".")
	fs.StringVar(&o.Outputs, "log-outputs", o.Outputs,
		"Where to write the log, comma-separated: stderr (also called default), stdout, file paths, file:// URLs, or "+
			"systemd/journal. systemd/journal cannot be combined with other outputs.")
	fs.BoolVar(&o.Rotate, "enable-log-rotation", o.Rotate, "Rotate the log file. --log-outputs must name exactly one file.")
	fs.StringVar(&o.Rotation, "log-rotation-config-json", o.Rotation,
		"Log rotation settings, as a JSON object with the fields maxsize (MB), maxage (days), maxbackups (number of "+
			"old files to keep; 0 keeps all), localtime and compress.")
	fs.StringVar(&o.Logger, "logger", o.Logger, "No effect. Accepted for compatibility with etcd, where the value is \"zap\".")
}

// Validate checks these options, and returns an error for each problem that it finds.
func (o *LoggingOptions) Validate() []error {
	var errs []error
	if _, ok := logLevel(o.Level); !ok {
		errs = append(errs, fmt.Errorf("--log-level must be debug, info, warn, error, panic or fatal, not %q", o.Level))
	}
	switch o.Format {
	case "text", "console", "json":
	default:
		errs = append(errs, fmt.Errorf("--log-format must be text, console or json, not %q", o.Format))
	}
	if o.Logger != "zap" && o.Logger != formerLogger {
		errs = append(errs, fmt.Errorf("--logger must be \"zap\", not %q", o.Logger))
	}
	files := 0
	for output := range strings.SplitSeq(o.Outputs, ",") {
		switch output = strings.TrimSpace(output); output {
		case "":
			errs = append(errs, fmt.Errorf("--log-outputs %q has an empty element", o.Outputs))
		case LogOutputJournal:
			if o.Outputs != LogOutputJournal {
				errs = append(errs, fmt.Errorf("--log-outputs %q: systemd/journal cannot be combined with other outputs", o.Outputs))
			}
		case logOutputDefault, logOutputStderr, logOutputStdout:
		default:
			files++
			if _, err := logPath(output); err != nil {
				errs = append(errs, fmt.Errorf("--log-outputs: %w", err))
			}
		}
	}
	if _, err := o.rotation(); o.Rotate && err != nil {
		errs = append(errs, fmt.Errorf("--log-rotation-config-json: %w", err))
	}
	if o.Rotate && files != 1 {
		errs = append(errs, fmt.Errorf("--enable-log-rotation needs exactly one file in --log-outputs, but got %d", files))
	}
	return errs
}

// logPath returns the path of a file:// URL. It returns any output that is not a URL unchanged.
func logPath(output string) (string, error) {
	scheme, rest, _ := strings.Cut(output, ":")
	isFile := strings.EqualFold(scheme, "file") && strings.HasPrefix(rest, "/")
	if !isFile && (strings.Contains(scheme, "/") || !strings.HasPrefix(rest, "//")) {
		return output, nil
	}
	u, err := url.Parse(output)
	if err != nil || !isFile || u.User != nil || (u.Host != "" && u.Host != "localhost") || u.Path == "" || u.RawQuery != "" || u.Fragment != "" {
		return "", fmt.Errorf("%q is not the URL of a local file; give a path, or a URL such as file:///var/log/etcd.log", output)
	}
	return u.Path, nil
}

func (o *LoggingOptions) rotation() (*LogRotation, error) {
	r := &LogRotation{}
	err := json.Unmarshal([]byte(o.Rotation), r)
	if err == nil && min(r.MaxMegabytes, r.MaxDays, r.MaxBackups) < 0 {
		err = errors.New("maxsize, maxage and maxbackups must not be negative")
	}
	// Cap the limits so that they do not overflow when lumberjack converts them to bytes and nanoseconds. An overflow
	// would make lumberjack reject every log line or delete all old files.
	r.MaxMegabytes = min(r.MaxMegabytes, math.MaxInt32)
	r.MaxDays = min(r.MaxDays, 100*365)
	return r, err
}

func (o *LoggingOptions) applyTo(c *CompletedConfig) {
	c.Log.Level, _ = logLevel(o.Level)
	c.Log.JSON = o.Format == "json"
	if o.Logger == formerLogger {
		c.Warnings = append(c.Warnings, "--logger="+formerLogger+" has no effect: there is only one logger; for readable logs use --log-format=console")
	}
	if o.Rotate {
		c.Log.Rotation, _ = o.rotation()
	}
	for output := range strings.SplitSeq(o.Outputs, ",") {
		if output = strings.TrimSpace(output); output == logOutputDefault {
			output = logOutputStderr
		}
		output, _ = logPath(output) // Validate has rejected invalid values.
		if !slices.Contains(c.Log.Outputs, output) {
			c.Log.Outputs = append(c.Log.Outputs, output)
		}
	}
}

func logLevel(s string) (slog.Level, bool) {
	switch strings.ToLower(s) {
	case "debug":
		return slog.LevelDebug, true
	case "info":
		return slog.LevelInfo, true
	case "warn":
		return slog.LevelWarn, true
	case "error", "dpanic", "panic", "fatal":
		return slog.LevelError, true
	}
	return 0, false
}
