package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/cambiumdb/cambium/cmd/internal/backup"
	"github.com/cambiumdb/cambium/cmd/internal/ctl"
)

// s3Timeout limits one operation of an s3Store, including the library's retries.
const s3Timeout = 5 * time.Minute

// s3Store is a backup.Store in a bucket of an S3-compatible server.
type s3Store struct {
	client         *minio.Client
	bucket, prefix string
}

// openS3 returns the store at BUCKET/PREFIX. If endpoint is empty, the environment names the
// server, which defaults to AWS. openS3 only checks its arguments, and sends no request.
func openS3(location, endpoint string) (backup.Store, error) {
	bucket, prefix, _ := strings.Cut(location, "/")
	if err := s3utils.CheckValidBucketName(bucket); err != nil {
		return nil, fmt.Errorf("s3://%s: %w", location, err)
	}
	if slices.Contains(strings.Split(prefix, "/"), "..") { // S3 treats ".." literally, but path.Join resolves it
		return nil, fmt.Errorf(`s3://%s: the path must not contain ".."`, location)
	}
	providers := []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}}
	endpoint = cmp.Or(endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), "https://s3.amazonaws.com")
	u, err := url.Parse(endpoint)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return nil, fmt.Errorf("the S3 endpoint is %q, want a URL such as https://s3.example.com:9000", endpoint)
	}
	if s3utils.IsAmazonEndpoint(*u) { // elsewhere, the search for an instance role only wastes time
		providers = append(providers, &credentials.IAM{})
	}
	c, err := minio.New(u.Host, &minio.Options{
		Creds: credentials.NewChainCredentials(providers), Secure: u.Scheme == "https",
		Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
	})
	if err != nil {
		return nil, fmt.Errorf("S3 endpoint %s: %w", endpoint, err)
	}
	return &s3Store{c, bucket, strings.Trim(prefix, "/")}, nil
}

// String implements backup.Store.
func (s *s3Store) String() string { return "s3://" + path.Join(s.bucket, s.prefix) }

// do runs one operation on the object or directory name, and adds context to its error.
func (s *s3Store) do(ctx context.Context, verb, name string, op func(ctx context.Context, key string) error) error {
	ctx, cancel := context.WithTimeout(ctx, s3Timeout)
	defer cancel()
	err := op(ctx, path.Join(s.prefix, name))
	if err == nil {
		return nil
	}
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		err = fs.ErrNotExist
	}
	return ctl.Unavailable(fmt.Errorf("%s %s/%s: %w", verb, s, name, err),
		"check that the bucket exists, and check --s3-endpoint, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
}

// Put implements backup.Store.
func (s *s3Store) Put(ctx context.Context, name string, data []byte) error {
	return s.do(ctx, "write", name, func(ctx context.Context, key string) error {
		o := minio.PutObjectOptions{SendContentMd5: true, DisableMultipart: true}
		_, err := s.client.PutObject(ctx, s.bucket, key, bytes.NewReader(data), int64(len(data)), o)
		return err
	})
}

// Get implements backup.Store.
func (s *s3Store) Get(ctx context.Context, name string) (data []byte, err error) {
	err = s.do(ctx, "read", name, func(ctx context.Context, key string) error {
		body, _, _, err := minio.Core{Client: s.client}.GetObject(ctx, s.bucket, key, minio.GetObjectOptions{})
		if err != nil {
			return err
		}
		defer body.Close()
		data, err = io.ReadAll(body)
		return err
	})
	return data, err
}

// List implements backup.Store.
func (s *s3Store) List(ctx context.Context, dir string) (map[string]int64, error) {
	sizes := map[string]int64{}
	err := s.do(ctx, "list", dir, func(ctx context.Context, key string) error {
		for object := range s.client.ListObjectsIter(ctx, s.bucket, minio.ListObjectsOptions{Prefix: key + "/"}) {
			if object.Err != nil {
				return object.Err
			}
			if !strings.HasSuffix(object.Key, "/") { // some tools create objects for directories
				sizes[path.Base(object.Key)] = object.Size
			}
		}
		return ctx.Err() // the iterator ends silently if it is cancelled
	})
	return sizes, err
}

// Delete implements backup.Store.
func (s *s3Store) Delete(ctx context.Context, name string) error {
	return s.do(ctx, "delete", name, func(ctx context.Context, key string) error {
		return s.client.RemoveObject(ctx, s.bucket, key, minio.RemoveObjectOptions{})
	})
}
