AWSTemplateFormatVersion: "2010-09-09"
Description: >-
  A bucket for the backups of Meridian, which S3 copies to a bucket of the same template in another
  region. docs/operating/aws.md explains the steps.

Parameters:
  Nodes:
    Description: The name of the stack of region.yaml whose nodes may read the access key
    Type: String
    Default: meridian
  CopyTo:
    Description: The output Bucket of this template in the other region; empty for that one
    Type: String
    Default: ""
    AllowedPattern: "[a-z0-9.-]*"
  DeletedDays:
    Description: Days for which deleted and overwritten objects can be brought back
    Type: Number
    Default: 14
    MinValue: 1

Conditions:
  IsCopied: !Not [!Equals [!Ref CopyTo, ""]]

Resources:
  Bucket:
    Type: AWS::S3::Bucket
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties:
      BucketEncryption:
        ServerSideEncryptionConfiguration:
          - ServerSideEncryptionByDefault: { SSEAlgorithm: AES256 }
      PublicAccessBlockConfiguration:
        BlockPublicAcls: true
        BlockPublicPolicy: true
        IgnorePublicAcls: true
        RestrictPublicBuckets: true
      # Replication needs versions in both buckets.
      VersioningConfiguration: { Status: Enabled }
      # The cluster deletes old backups. A rule for current objects would also delete data of new ones.
      LifecycleConfiguration:
        Rules:
          - Id: deleted
            Status: Enabled
            NoncurrentVersionExpiration: { NoncurrentDays: !Ref DeletedDays }
            ExpiredObjectDeleteMarker: true
            AbortIncompleteMultipartUpload: { DaysAfterInitiation: 2 }
      ReplicationConfiguration: !If
        - IsCopied
        - Role: !GetAtt CopyRole.Arn
          Rules:
            - Id: other-region
              Status: Enabled
              Priority: 1
              Filter: { Prefix: "" }
              # Otherwise the copy would keep all backups for ever.
              DeleteMarkerReplication: { Status: Enabled }
              Destination:
                Bucket: !Sub "arn:${AWS::Partition}:s3:::${CopyTo}"
                Metrics: { Status: Enabled }
        - !Ref AWS::NoValue
  CopyRole:
    Type: AWS::IAM::Role
    Condition: IsCopied
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: s3.amazonaws.com }
            Action: sts:AssumeRole
  # Apart from the role, because the bucket needs the role, and these rights need the bucket.
  CopyRights:
    Type: AWS::IAM::RolePolicy
    Condition: IsCopied
    Properties:
      RoleName: !Ref CopyRole
      PolicyName: copy
      PolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Action: ["s3:GetReplicationConfiguration", "s3:ListBucket"]
            Resource: !GetAtt Bucket.Arn
          - Effect: Allow
            Action: ["s3:GetObjectVersionForReplication", "s3:GetObjectVersionAcl", "s3:GetObjectVersionTagging"]
            Resource: !Sub "${Bucket.Arn}/*"
          - Effect: Allow
            Action: ["s3:ReplicateObject", "s3:ReplicateDelete", "s3:ReplicateTags"]
            Resource: !Sub "arn:${AWS::Partition}:s3:::${CopyTo}/*"

  # The nodes sign their requests with an access key. This one cannot delete earlier versions.
  User:
    Type: AWS::IAM::User
    Properties:
      Policies:
        - PolicyName: backups
          PolicyDocument:
            Version: "2012-10-17"
            Statement:
              - Effect: Allow
                Action: ["s3:ListBucket"]
                Resource: !GetAtt Bucket.Arn
              - Effect: Allow
                Action: ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
                Resource: !Sub "${Bucket.Arn}/*"
  Key:
    Type: AWS::IAM::AccessKey
    Properties: { UserName: !Ref User }
  Variables:
    Type: AWS::SecretsManager::Secret
    DeletionPolicy: Delete
    UpdateReplacePolicy: Delete
    Properties:
      Name: !Ref AWS::StackName
      Description: The folder of the Meridian backups and its access key, as environment variables
      # Lets the nodes of region.yaml read it.
      Tags: [{ Key: meridian-nodes, Value: !Ref Nodes }]
      SecretString: !Sub |
        MERIDIAN__BACKUP__PATH=s3://${Bucket}/fleet
        MERIDIAN__BACKUP__S3_REGION=${AWS::Region}
        MERIDIAN__BACKUP__ACCESS_KEY_ID=${Key}
        MERIDIAN__BACKUP__SECRET_ACCESS_KEY=${Key.SecretAccessKey}

Outputs:
  Bucket:
    Description: For the parameter CopyTo in the other region
    Value: !Ref Bucket
  BackupFolder:
    Description: For config.backup.path in the values of the Helm chart
    Value: !Sub "s3://${Bucket}/fleet"
