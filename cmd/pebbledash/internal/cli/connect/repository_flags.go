package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/pemfile"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/backup/s3"
)

// RepositoryFlags are the flags that locate a backup repository and give access to it.
type RepositoryFlags struct {
	cmd                             *cobra.Command
	environ                         []string
	Location, keyFile               string
	s3Endpoint, s3Region, s3CAFile  string
	s3SSE, s3KMSKeyID               string
	s3PathStyle, s3VirtualHostStyle bool
	allowUnencrypted                bool
	// unlock releases the lock of the last call of Read. It may be called repeatedly.
	unlock func() error
}

// AddRepositoryFlags registers the flags with cmd.
func AddRepositoryFlags(cmd *cobra.Command, environ []string) *RepositoryFlags {
	f := &RepositoryFlags{cmd: cmd, environ: environ}
	fs := cmd.Flags()
	fs.StringVar(&f.Location, "repository", "", "Directory, or s3://bucket/prefix. Required. [$PEBBLEDASH_REPOSITORY]")
	fs.StringVar(&f.keyFile, "encryption-key-file", "", "File with the repository's encryption key, in the format of "+
		"the age tool; see \"backup keygen\". [$PEBBLEDASH_ENCRYPTION_KEY_FILE]")
	fs.StringVar(&f.s3Endpoint, "s3-endpoint", "", "URL of the S3 service, if it is not Amazon's. [$AWS_ENDPOINT_URL]")
	fs.StringVar(&f.s3Region, "s3-region", "", "Region of the bucket. If empty, the region is detected automatically. [$AWS_REGION]")
	fs.StringVar(&f.s3CAFile, "s3-cacert", "", "File with the CA certificates used to verify the S3 service, "+
		"and the service that issues its credentials. [$AWS_CA_BUNDLE]")
	fs.BoolVar(&f.s3PathStyle, "s3-path-style", false, "Always use path-style URLs, which have the bucket name in the "+
		"path instead of the host name.")
	fs.BoolVar(&f.s3VirtualHostStyle, "s3-virtual-host-style", false, "Always put the bucket name in the host name.")
	fs.StringVar(&f.s3SSE, "s3-sse", "", "Server-side encryption that each upload asks for: AES256 (SSE-S3) or aws:kms "+
		"(SSE-KMS). [$PEBBLEDASH_S3_SSE]")
	fs.StringVar(&f.s3KMSKeyID, "s3-sse-kms-key-id", "", "KMS key for server-side encryption. It implies --s3-sse=aws:kms. "+
		"[$PEBBLEDASH_S3_SSE_KMS_KEY_ID]")
	return f
}

const (
	allowUnencryptedFlag = "allow-unencrypted"
	allowUnencryptedEnv  = "PEBBLEDASH_ALLOW_UNENCRYPTED"
)

// AddCreationFlags registers the flags of a command that may create the repository.
func (f *RepositoryFlags) AddCreationFlags() {
	f.cmd.Flags().BoolVar(&f.allowUnencrypted, allowUnencryptedFlag, false, "Create the repository even without --encryption-key-file. "+
		"Anybody who can read its files can then read all Secrets. [$"+allowUnencryptedEnv+"]")
}

// requiresKey reports whether a new repository needs a key.
func (f *RepositoryFlags) requiresKey() (bool, error) {
	value := f.Getenv(allowUnencryptedEnv)
	if value == "" || f.cmd.Flags().Changed(allowUnencryptedFlag) {
		return !f.allowUnencrypted, nil
	}
	isAllowed, err := strconv.ParseBool(value)
	if err != nil {
		return true, subcommand.UsageError{Err: fmt.Errorf("$%s must be true or false, not %q", allowUnencryptedEnv, value)}
	}
	return !isAllowed, nil
}

// Getenv returns the value of an environment variable.
func (f *RepositoryFlags) Getenv(name string) string {
	value, _ := subcommand.LookupEnv(f.environ, name)
	return value
}

// Config returns the configuration of the repository.
func (f *RepositoryFlags) Config() (cfg backup.Config, err error) {
	if cfg.RequireKey, err = f.requiresKey(); err != nil {
		return cfg, err
	}
	if path := cmp.Or(f.keyFile, f.Getenv("PEBBLEDASH_ENCRYPTION_KEY_FILE")); path != "" {
		if cfg.Key, err = readBackupKey(path); err != nil {
			return cfg, subcommand.ConfigError{Err: fmt.Errorf("--encryption-key-file: %w", err)}
		}
	}
	location := cmp.Or(f.Location, f.Getenv("PEBBLEDASH_REPOSITORY"))
	switch {
	case location == "":
		return cfg, subcommand.UsageError{Err: errors.New("no repository specified; set --repository")}
	case strings.HasPrefix(location, s3.Scheme):
		cfg.Store, err = f.bucket(location)
		return cfg, err
	case strings.Contains(location, "://"), strings.HasPrefix(location, "s3:"):
		return cfg, subcommand.UsageError{Err: errors.New("--repository must be a directory or s3://bucket/prefix")}
	case f.s3Endpoint+f.s3Region+f.s3CAFile+f.s3SSE+f.s3KMSKeyID != "" || f.s3PathStyle || f.s3VirtualHostStyle:
		return cfg, subcommand.UsageError{Err: errors.New("the --s3 flags need --repository=s3://bucket/prefix")}
	}
	cfg.Dir = location
	return cfg, nil
}

func (f *RepositoryFlags) bucket(location string) (_ *s3.Bucket, err error) {
	cfg := s3.Config{
		Location: location, PathStyle: f.s3PathStyle, VirtualHostStyle: f.s3VirtualHostStyle, Getenv: f.Getenv, Clock: clock.Real{},
		Endpoint: cmp.Or(f.s3Endpoint, s3.ConfiguredEndpoint(f.Getenv, "AWS_ENDPOINT_URL_S3"), s3.ConfiguredEndpoint(f.Getenv, "AWS_ENDPOINT_URL")),
		SSE:      cmp.Or(f.s3SSE, f.Getenv("PEBBLEDASH_S3_SSE")),
		KMSKeyID: cmp.Or(f.s3KMSKeyID, f.Getenv("PEBBLEDASH_S3_SSE_KMS_KEY_ID")),
		Region:   cmp.Or(f.s3Region, f.Getenv("AWS_REGION"), f.Getenv("AWS_DEFAULT_REGION")),
	}
	path := f.s3CAFile
	if !strings.HasPrefix(cfg.Endpoint, "http://") {
		path = cmp.Or(path, f.Getenv("AWS_CA_BUNDLE"))
	}
	if path != "" {
		if cfg.RootCAs, err = pemfile.LoadCertPool(path); err != nil {
			return nil, subcommand.ConfigError{Err: fmt.Errorf("--s3-cacert: %w", err)}
		}
	}
	bucket, err := s3.New(cfg)
	if err != nil {
		return nil, subcommand.UsageError{Err: err}
	}
	return bucket, nil
}

func readBackupKey(path string) (*backup.Key, error) {
	if strings.Contains(path, "AGE-SECRET-KEY-") {
		return nil, errors.New("the value must be the name of a file, not the key itself")
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return backup.ParseKey(file)
}

// Open opens the repository with the given function, which is backup.Open or backup.OpenOrCreate.
func (f *RepositoryFlags) Open(ctx context.Context, open func(context.Context, backup.Config) (*backup.Repository, error)) (*backup.Repository, error) {
	cfg, err := f.Config()
	if err != nil {
		return nil, err
	}
	return open(ctx, cfg)
}

// Read calls fn with the repository and its [backup.Catalog].
func (f *RepositoryFlags) Read(ctx context.Context, fn func(*backup.Repository, *backup.Catalog) error) error {
	r, err := f.Open(ctx, backup.Open)
	if err != nil {
		return err
	}
	lock, err := WhileInUse(ctx, f.cmd.ErrOrStderr(), func(ctx context.Context) (backup.Lock, error) {
		return r.Lock(ctx, backup.ToRead)
	})
	if err != nil {
		return err
	}
	f.unlock = sync.OnceValue(lock.Close)
	c, err := r.Catalog(ctx)
	if err == nil {
		err = fn(r, c)
	}
	return errors.Join(err, f.unlock())
}

// Unlock lets a callback of Read or ReadData release the repository early.
func (f *RepositoryFlags) Unlock() error { return f.unlock() }

// ReadData is like Read, for a command that decrypts the data of backups.
func (f *RepositoryFlags) ReadData(ctx context.Context, fn func(*backup.Repository, *backup.Catalog) error) error {
	return f.Read(ctx, func(r *backup.Repository, c *backup.Catalog) error {
		if err := r.CheckCanRestore(); err != nil {
			return subcommand.ConfigError{Err: err}
		}
		return fn(r, c)
	})
}

// AccessFlagNames lists the flags that give access to a repository.
const AccessFlagNames = " encryption-key-file s3-endpoint s3-region s3-cacert s3-path-style s3-virtual-host-style s3-sse s3-sse-kms-key-id "
