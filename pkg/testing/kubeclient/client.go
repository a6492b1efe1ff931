package kubeclient

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// Client calls one server with one bearer token.
type Client struct {
	Base, Token string
	HTTP        *http.Client
}

// New returns a client that has connections of its own, and trusts only ca.
func New(base, token string, ca *x509.Certificate) Client {
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	return Client{Base: base, Token: token, HTTP: &http.Client{Transport: transport}}
}

// Error is an error response from kube-apiserver.
type Error struct {
	Code            int
	Reason, Message string
}

func (e *Error) Error() string { return fmt.Sprintf("%d %s: %s", e.Code, e.Reason, e.Message) }

// HasCode reports whether err is an Error with the given HTTP status code.
func HasCode(err error, code int) bool {
	refusal, ok := errors.AsType[*Error](err)
	return ok && refusal.Code == code
}

// Open sends a request. A string body is sent unchanged, and any other body as JSON. A status code of 300 or more is
// returned as an *Error.
func (c *Client) Open(ctx context.Context, method, path, contentType string, body any) (*http.Response, error) {
	var payload io.Reader
	switch b := body.(type) {
	case nil:
	case string:
		payload = strings.NewReader(b)
	default:
		encoded, err := json.Marshal(b)
		if err != nil {
			return nil, err
		}
		payload = bytes.NewReader(encoded)
	}
	req, err := http.NewRequestWithContext(ctx, method, c.Base+path, payload)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+c.Token)
	req.Header.Set("Accept", "application/json")
	if payload != nil {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := c.HTTP.Do(req)
	if err != nil || resp.StatusCode < http.StatusMultipleChoices {
		return resp, err
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	_ = resp.Body.Close()
	refusal := new(Error)
	if json.Unmarshal(text, refusal) != nil || refusal.Message == "" {
		refusal.Message = string(text)
	}
	refusal.Code = resp.StatusCode
	return nil, refusal
}

// Get sends a GET request. It is a shorthand for [Client.Open].
func (c *Client) Get(ctx context.Context, path string) (*http.Response, error) {
	return c.Open(ctx, http.MethodGet, path, "", nil)
}

// Status returns the HTTP status code of a GET request, or 0 if there is no response.
func (c *Client) Status(ctx context.Context, path string) int {
	resp, err := c.Get(ctx, path)
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal.Code
	}
	if err != nil {
		return 0
	}
	_, _ = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	return resp.StatusCode
}
