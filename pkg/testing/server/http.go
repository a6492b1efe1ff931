package server

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
)

// Get sends a GET request, and returns the response's status code and body. The status is 0 if there is an error.
// tlsConfig may be nil.
func Get(ctx context.Context, tlsConfig *tls.Config, url string) (status int, body string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return 0, "", err
	}
	client := http.DefaultClient
	if tlsConfig != nil {
		client = &http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}}
	}
	resp, err := client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, "", err
	}
	return resp.StatusCode, string(content), nil
}

// Fetch is like Get, but returns an error unless the status is 200.
func Fetch(ctx context.Context, tlsConfig *tls.Config, url string) (body string, err error) {
	status, body, err := Get(ctx, tlsConfig, url)
	if err == nil && status != http.StatusOK {
		return "", fmt.Errorf("server: %s answered with status %d: %s", url, status, body)
	}
	return body, err
}
