terraform {
  required_providers { aws = { source = "registry.terraform.io/hashicorp/aws" } }
}

provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_metadata_api_check     = true
  skip_requesting_account_id  = true
}

variable "team" { default = "vision" }

resource "aws_s3_bucket" "data" {
  bucket        = "by-tofu"
  tags          = { team = var.team }
  force_destroy = true
}

resource "aws_s3_bucket_versioning" "data" {
  bucket = aws_s3_bucket.data.bucket
  versioning_configuration { status = "Enabled" }
}

resource "aws_s3_bucket_lifecycle_configuration" "data" {
  bucket = aws_s3_bucket.data.bucket
  rule {
    id     = "scratch"
    status = "Enabled"
    filter { prefix = "tmp/" }
    expiration { days = 7 }
  }
  rule {
    id     = "history"
    status = "Enabled"
    filter {}
    noncurrent_version_expiration { noncurrent_days = 30 }
    abort_incomplete_multipart_upload { days_after_initiation = 1 }
  }
  rule {
    id     = "tagged"
    status = "Disabled"
    filter {
      and { tags = { kind = "log", by = "agent", zone = "a" } }
    }
    expiration { date = "2099-01-01T00:00:00Z" }
  }
  rule {
    id     = "large"
    status = "Enabled"
    filter {
      and { object_size_greater_than = 1000000 }
    }
    expiration { days = 90 }
  }
  rule {
    id     = "markers"
    status = "Enabled"
    filter { prefix = "" }
    expiration { expired_object_delete_marker = true }
  }
}

resource "aws_s3_bucket_cors_configuration" "data" {
  bucket = aws_s3_bucket.data.bucket
  cors_rule {
    allowed_methods = ["GET"]
    allowed_origins = ["https://example.com"]
  }
}

resource "aws_s3_object" "note" {
  bucket  = aws_s3_bucket_versioning.data.bucket
  key     = "note.txt"
  content = var.team
  tags    = { team = var.team }
}
